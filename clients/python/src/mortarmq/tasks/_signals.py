"""The requests that send and read the signals of a job."""

import re
from typing import Any, cast

from .._dispatcher.protocol import GROUP, VALUE_BYTES_MAX
from .._operations import Operation, jobs, segment
from .._retry import Request, encode_json
from ..errors import InvalidRequestError, JobConflictError, StaleLeaseError
from ..message import check_str
from ._codec import encode_nested
from ._registry import Registry
from ._storage import STORE_REMEDY

NAME_BYTES_MAX = 200
"""The broker's limit on the name of a signal or a saved value."""
CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def check_signal_name(name: str) -> None:
    check_str("the name of a signal", name)
    if name in ("", ".", "..") or CONTROLS.search(name) or len(name.encode()) > NAME_BYTES_MAX:
        rule = f"use 1 to {NAME_BYTES_MAX} bytes without a control character, other than . and .."
        raise ValueError(f"{name[:40]!r} cannot name a signal: {rule}")


def encode_signal(name: str, value: object) -> object:
    check_signal_name(name)
    try:
        return encode_nested(value)
    except (ValueError, OverflowError, RecursionError) as error:
        raise TypeError(f"the value of the signal {name!r} is invalid: {error}") from None


def send_signal(job_id: str, name: str, value: object) -> Operation[dict[str, Any]]:
    """Returns whether the value was `accepted`, and the `value` that has won."""
    if len(body := encode_json(value).encode()) > VALUE_BYTES_MAX:
        problem = f"the signal {name!r} has {len(body)} bytes of JSON"
        raise InvalidRequestError(f"{problem}, and the limit is {VALUE_BYTES_MAX}; {STORE_REMEDY}")

    route = f"/jobs/{segment('job', job_id)}/signals/{segment('signal', name)}"
    try:
        return cast(dict[str, Any], (yield Request("POST", route, {"group": GROUP}, body, expected_field="accepted")))
    except JobConflictError as error:
        error.remedy = "Only a job that has not ended, or is dead, takes a signal."
        raise


def read_recipient(job_id: str, registry: Registry) -> Operation[tuple[str | None, bool]]:
    """Returns the job's key, and whether it can still take a signal."""
    job = yield from jobs.job(job_id, group=GROUP)
    # A worker refuses a reference to the values of another app, so such a signal would make the job dead.
    if not registry.owns(topic := job["topic"]):
        problem = f"the signal would go to this app's store, but the job {job_id} of {topic} belongs to another app"
        error = InvalidRequestError(problem)
        error.remedy = "Send it from an App with that app's name and store."
        raise error

    is_open = job["state_name"] == "dead" or job["state_name"] not in jobs.ENDED
    try:
        body = yield Request("GET", f"/jobs/{segment('job', job_id)}/key", {"group": GROUP}, expected_field="key")
    except StaleLeaseError:
        # Retention has removed its message.
        if is_open:
            raise
        return None, False
    return body["key"], is_open


def read_signal(job_id: str, group: str, name: str) -> Operation[dict[str, Any] | None]:
    """Returns its `value`, and the step that it was `used_by`."""
    query = {"group": group, "name": name}
    body = yield Request("GET", f"/jobs/{segment('job', job_id)}/signals", query, expected_field="signals")
    return next(iter(body["signals"]), None)

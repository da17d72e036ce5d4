"""The steps that start jobs."""

import asyncio
import hashlib
import itertools
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ..._retry import encode_json
from ...errors import InvalidRequestError, LeaseLostError, MortarMQError, Reject
from .._key import with_sorted_sets
from ..job import Job
from .base import Payload
from .cancels import save_cancel, wait_for_cancel
from .cursors import check_replay
from .open_step import Ending, OpenStep
from .outcomes import hidden_name
from .run import fail, replay_error
from .saved import MISSING

if TYPE_CHECKING:
    from ..task import Enqueuer


JOBS_MAX = 1000
_INPUTS_BYTES_MAX = 16 << 20
_STARTED = {"$step": "started"}
"""The record that has the order of a start."""


async def start(
    step: OpenStep,
    task: Enqueuer[..., Any],
    inputs: Iterable[object] | None,
    args: tuple[object, ...],
    kwargs: Mapping[str, object],
) -> Ending:
    """Starts one job for each input. Without `inputs` it starts one job, and its result is no list."""
    async with step:
        payloads, digest = _encode(step.name, task, inputs, args, kwargs)
        # Only the value that the broker has saved links a job to its children, so nothing may replace it.
        step.record_name = hidden_name(step, "order")
        record = {} if (record := await step.read(step.record_name)) is MISSING else record
        saved = await step.find("children")
        if inputs is None and step.steps.cursors.unsaved:
            await _compare_input(step, payloads[0], is_saved=saved is not MISSING)

        if saved is MISSING:
            await step.steps.order.await_result(step, {"$step": "open"}, record.get("overtaken"))
            await step.steps.release_if_stopping(step)
            try:
                jobs = await _store(step, task, payloads, digest)
            except LeaseLostError:
                raise
            except MortarMQError as error:
                # Without a status, the client has refused the size of the request.
                if isinstance(error, InvalidRequestError) and error.status in (413, None):
                    problem = f"the inputs of the step {step.name!r} are too large: {error.args[0]}"
                    raise Reject(f"{problem}; pass references") from None
                return await fail(step, error)
        elif saved["$step"] == "error":
            return await replay_error(step, saved)
        elif len(saved["ids"]) != len(payloads) or saved.get("digest", digest) != digest:
            remedy = "get them from a run step, so that every run has the same"
            raise Reject(f"the map {step.name!r} was saved for other inputs; {remedy}")
        else:
            jobs = [Job(job_id, task._registry) for job_id in saved["ids"]]
            _add_to_round(step, jobs)
            await _replay(step, record)
        return Ending(jobs[0] if inputs is None else jobs)


async def _compare_input(step: OpenStep, payload: Payload, *, is_saved: bool) -> None:
    """The broker saves the value of a start, so its digests have a name of their own."""
    name, digests = hidden_name(step, "input"), step.steps.cursors.digests_of(payload)
    earlier = await step.read(name)
    if not is_saved:
        step.steps.values.put(name, digests)
    elif earlier is not MISSING:
        check_replay(step.name, earlier, digests)


async def _store(
    step: OpenStep, task: Enqueuer[..., Any], payloads: Sequence[Payload], digest: str | None
) -> list[Job[Any]]:
    """A cancellation cannot undo the request, so it takes effect afterwards, and is saved like that of a `run`."""
    steps = step.steps
    is_stored = False

    async def store() -> list[Job[Any]]:
        nonlocal is_stored
        jobs = await step.offload(steps.start, step.name, task, payloads, digest)
        _add_to_round(step, jobs)
        is_stored = True
        await step.place(_STARTED)
        return jobs

    try:
        return await step.finish(store())
    except asyncio.CancelledError:
        if is_stored:
            save_cancel(step, {"$step": "canceled", "ms": steps.order.elapsed_ms})
        raise


async def _replay(step: OpenStep, record: dict[str, Any]) -> None:
    if record.get("$step") == "canceled":
        await wait_for_cancel(step, record["ms"])
    if "order" in record:
        return await step.replay(record)

    # The order is a second save, which a failure may have prevented. The function has then never had the jobs.
    await step.steps.order.await_result(step, {"$step": "open"}, record.get("overtaken"))
    if not step.is_own:
        await step.let_others_begin()
    return await step.place(_STARTED)


def _add_to_round(step: OpenStep, jobs: list[Job[Any]]) -> None:
    if step.round:
        step.round.children |= dict.fromkeys(jobs)


def within_limit[T](name: str, items: Iterable[T]) -> list[T]:
    """Stops at the first item too many, because a generator may be endless."""
    if len(listed := list(itertools.islice(items, JOBS_MAX + 1))) > JOBS_MAX:
        raise Reject(f"the step {name!r} has more than {JOBS_MAX} jobs; let each child start a part of them")
    return listed


def _encode(
    name: str,
    task: Enqueuer[..., Any],
    inputs: Iterable[object] | None,
    args: tuple[object, ...],
    kwargs: Mapping[str, object],
) -> tuple[Sequence[Payload], str | None]:
    """Returns the arguments of each job, and the digest of the inputs."""
    calls = [args] if inputs is None else [(first, *args) for first in within_limit(name, inputs)]
    payloads, size = [], 0
    for call in calls:
        payloads.append(task._payload(call, kwargs))
        own_size = len(encode_json(payloads[-1]).encode(errors="replace"))
        if task._definition.storage.is_inline(own_size) and (size := size + own_size) > _INPUTS_BYTES_MAX:
            raise Reject(f"the inputs of the step {name!r} exceed {_INPUTS_BYTES_MAX >> 20} MiB; pass references")
    if inputs is None:
        return payloads, None

    encoded = [
        with_sorted_sets(call[0], task._input_of(payload)) for call, payload in zip(calls, payloads, strict=True)
    ]
    text = json.dumps(encoded, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return payloads, hashlib.sha256(text.encode(errors="replace")).hexdigest()[:32]

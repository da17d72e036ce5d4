"""What a child inherits: the id, key and tags of its parent, and the keys that its ancestors hold until they end."""

import hashlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ..._tags import inherit_tags
from ...errors import Reject
from .._options import job_options
from .._runner.execution import Execution

if TYPE_CHECKING:
    from ..task import Enqueuer

_ANCESTORS = "mortarmq-ancestors"
_PARENT = "mortarmq-parent"
"""Only informs the child. The broker knows the link from the commit of the start."""


def child_options(
    parent: Execution, step: str, task: Enqueuer[..., Any], payloads: Sequence[Mapping[str, object]]
) -> dict[str, Any]:
    """Refuses a child that could only run after one of its ancestors, or that lacks the key for its order."""
    job, child, options = parent.message, task._definition, dict(task._options)
    if "immediate" in options:
        raise Reject(f"{child.name}: a child is stored with its step, so it cannot be immediate")
    if problem := child.terms.missing_key(child.name, options.get("key")):
        raise Reject(problem)

    options["tags"] = child_tags(job.tags, task)
    held = [it for it in job.headers.get(_ANCESTORS, "").split(",") if it]
    if job.key and parent.routine.holds_key:
        held.append(_digest(job.topic, job.key))
    options["headers"] = {**options.get("headers", {}), _PARENT: parent.fields["id"]}
    if held:
        options["headers"][_ANCESTORS] = ",".join(held)

    if not child.holds_key:
        return {"key": job.key, **options} if job.key else options

    keys = {job_options(child, options, payload).get("key") for payload in payloads} if held else set()
    if any(key and _digest(child.name, key) in held for key in keys):
        problem = f"the step {step!r} starts a job with the key of its ancestor, which would wait for it"
        raise Reject(f"{child.name}: {problem}; give the child another key")
    return options


def child_tags(inherited: Sequence[str], task: Enqueuer[..., Any]) -> list[str]:
    try:
        return inherit_tags(task.name, inherited, task._options.get("tags", ()))
    except ValueError as error:
        raise Reject(str(error)) from None


def _digest(topic: str, key: str) -> str:
    return hashlib.sha256(f"{topic}\n{key}".encode(errors="replace")).hexdigest()[:16]

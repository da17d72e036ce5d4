"""The loop that can run for ever, because the save of each round's state drops the round's steps."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from ..._retry import encode_json
from ...errors import Reject
from .._codec import JSON
from .._runner.execution import Suspension
from .captures import Snapshot
from .children import JOBS_MAX
from .open_step import POLL_INTERVAL, Ending, OpenStep, Round, current_round
from .outcomes import hidden_name
from .run import call_function, encode_value
from .saved import MISSING


@dataclass(frozen=True, slots=True)
class Done[R]:
    """Ends a loop, if its function returns this."""

    value: R


async def loop(step: OpenStep, function: Callable[[Any], Any], state: object) -> Ending:
    """The loop is no open step while a round runs, so that a sleep in the round can suspend the job."""
    async with step:
        if "/" in step.own_name:
            raise Reject(f"{step.own_name!r} cannot name a loop, because it has a /")
        if (record := await step.find("loop", is_last=False)) is MISSING:
            record = _record_of(step, state)
        elif "done" in record:
            await step.replay(record)
            return Ending(record["done"])

        # Each round replaces the loop's value, so the steps that overtake it are saved apart.
        step.record_name = hidden_name(step, "order")
        earlier = await step.read(step.record_name)

    async with step.steps.order.in_rounds(step, None if earlier is MISSING else earlier["overtaken"]):
        return await _run_rounds(step, function, record)


async def _run_rounds(step: OpenStep, function: Callable[[Any], Any], record: dict[str, Any]) -> Ending:
    snapshot = Snapshot(step.steps.captures, function)
    while "done" not in record:
        this_round = Round(step.steps, f"{step.prefix}${step.own_name}/", step.round)
        token = current_round.set(this_round)
        try:
            result, error = await call_function(step, partial(function, record["state"]))
            if error is not None:
                return Ending(error=error)
            _check_unchanged(step, snapshot, is_last=isinstance(result, Done))
            await _wait_for_children(step, this_round)
        except Suspension, BaseExceptionGroup:
            # The resume does not repeat a change in the function of a step.
            _check_unchanged(step, snapshot, is_last=True)
            raise
        finally:
            current_round.reset(token)
        record = await _end(step, this_round, result)
    return Ending(record["done"])


def _check_unchanged(step: OpenStep, snapshot: Snapshot, *, is_last: bool) -> None:
    if name := snapshot.find_change(is_last=is_last):
        problem = f"a round of the loop {step.name!r} has changed {name!r}, which a resume would lose"
        raise step.steps.refuse(Reject(f"{problem}; keep it in the loop's state, or create it inside the round"))


async def _wait_for_children(step: OpenStep, this_round: Round) -> None:
    """Nothing would link them to their parent after the round, and a cancel would miss them."""
    jobs = list(this_round.children)
    for start in range(0, len(jobs), JOBS_MAX):
        async with type(step)(step.steps, f"$children.{start // JOBS_MAX}", is_hidden=True) as wait:
            await step.steps.wait(wait, jobs[start : start + JOBS_MAX], None)


async def _end(step: OpenStep, this_round: Round, result: object) -> dict[str, Any]:
    steps = step.steps
    this_round.is_over = True
    # The losers of a race would be saved under the names of the next round.
    while any(it.name.startswith(this_round.prefix) for it in steps.open.copy()):
        steps.check_lease()
        await step.sleep(POLL_INTERVAL)
    if isinstance(result, Done):
        # A saved result may still be waiting for a step of this round, which is about to be forgotten.
        await steps.order.hold_new_result(step)
    steps.forget(this_round)

    save = type(step)(steps, step.own_name, is_hidden=True)
    save.is_cursor = True
    async with save:
        steps.check_no_follow_ups(step.name)
        record = _record_of(step, result)
        steps.values.catch_up()
        if "done" in record:
            steps.order.end_loop(save)
        steps.values.put_record(step.name, save.ordered(record), drop=this_round.prefix)
        await save.offload(steps.values.flush)
        if "done" in record:
            await steps.order.take_turn(save)
        else:
            await steps.release_if_stopping(save, at_once=True)
    return record


def _record_of(step: OpenStep, result: object) -> dict[str, Any]:
    """Copies the value through JSON, as a resume would get it."""
    field, value = ("done", result.value) if isinstance(result, Done) else ("state", result)
    return {"$step": "loop", field: json.loads(encode_json(encode_value(step.name, JSON, value)))}

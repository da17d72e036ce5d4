"""Makes the call that each line of its input describes, and prints the outcome. finder.mjs mirrors it.

With the argument `async`, it uses the forms for asyncio.
"""

import asyncio
import dataclasses
import inspect
import json
import sys
from datetime import UTC, datetime
from typing import Any

from mortarmq import AsyncClient, Client, IncompleteSearchError
from mortarmq.tasks import App, Reject, current_job, step

IS_ASYNC = "async" in sys.argv
seen = []
"""What the call has yielded or reported, and the tags that its jobs have read."""


def define(name, task_names):
    app, tasks = App(name=name), {}

    def work(note: str = "", error: str = "", child: Any = None) -> None:
        seen.append(current_job().tags)
        if error:
            raise Reject(error)
        if child:
            task = tasks["mail"].options(**child["options"])
            if child["by"] == "follow_up":
                task.follow_up(**child["input"])
            elif child["by"] == "start":
                step.start("child", task, **child["input"])
            elif child["by"] == "wait":
                step.wait("result", step.start("child", task, **child["input"]))
            else:
                step.map("children", task, [""], **child["input"])
            if child.get("then_fail"):
                raise ConnectionError

    for task in task_names:
        tasks[task] = app.task(work, name=task, max_attempts=2, backoff=3600, unique=task == "unique")
    if "doomed" in tasks:
        tasks["doomed"].on_dead(lambda job: seen.extend([job.tags, current_job().tags]))
    return app, tasks


async def invoke(target, method, *args, **options):
    prefix = "a" if IS_ASYNC and not isinstance(target, AsyncClient) else ""
    result = getattr(target, prefix + method)(*args, **options)
    if inspect.isasyncgen(result):
        async for job in result:
            seen.append(describe(job))
    elif inspect.isgenerator(result):
        for job in result:
            seen.append(describe(job))
    else:
        return await result if IS_ASYNC else result
    return None


def describe(job):
    if isinstance(job, dict):
        return {"id": job["id"], "input": job["message"]["payload"]}
    return {"id": job.id, "task": job.task, "tags": job.tags, "input": job.arguments}


def plain(result):
    if not dataclasses.is_dataclass(result):
        return result
    fields = dataclasses.asdict(result)
    return fields | ({"failed": {it["id"]: it["error"] for it in fields["failed"]}} if "failed" in fields else {})


async def perform(app, tasks, method, subject, value, options):
    options |= {
        name: datetime.fromtimestamp(at / 1000, UTC) for name in ("since", "until") if (at := options.get(name))
    }
    if options.get("on_progress"):
        options["on_progress"] = lambda result: seen.append(plain(result))
    if isinstance(options.get("task"), dict):
        options["task"] = tasks[options["task"]["object"]]

    match method:
        case "enqueue":
            return (await invoke(tasks[subject].options(**options), method, **value)).id
        case "enqueue_many":
            return [job.id for job in await invoke(tasks[subject].options(**options), method, ["a", "b"])]
        case "call":
            return await asyncio.to_thread(tasks[subject], **value)
        case "drain":
            return await app.adrain(raise_errors=False)
        case "list_jobs":
            return await invoke(tasks[subject], method)
        case "purge":
            return (await invoke(app.job(subject), method))["purged"]
    if subject is None:
        return await invoke(app, method, **options)
    if IS_ASYNC:
        async with AsyncClient() as client:
            return await invoke(client, method, subject, **options)
    with Client() as client:
        return await invoke(client, method, subject, **options)


async def answer(name, task_names, *call):
    app, tasks = define(name, task_names)
    try:
        return {"result": plain(await perform(app, tasks, *call))}
    except IncompleteSearchError as error:
        return {"error": f"IncompleteSearchError: {error}", "result": plain(error.result)}
    except Exception as error:
        return {"error": f"{type(error).__name__}: {error}"}
    finally:
        await app.aclose()


for line in sys.stdin:
    print(json.dumps(asyncio.run(answer(*json.loads(line))) | {"seen": seen}), flush=True)
    seen.clear()

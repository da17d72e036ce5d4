"""The store for large and personal values."""

import copy
import hashlib
import json
import re

import pytest

from harness import until

from .scripts import (
    HOUR_MS,
    MIB,
    Scripts,
    attempt,
    length,
    loop,
    op,
    quick_styles,
    receive,
    run,
    sleep,
    start,
    text,
    wait,
)

MARKER = "ada.lovelace@example.com"
REFERENCE = {"$stored": "_/_/" + "0" * 64, "bytes": 1}


def serve(steps, inline_bytes: int = 65_536):
    return steps.serve(STORE="store", INLINE_BYTES=str(inline_bytes))


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def stored(steps) -> dict[str, bytes]:
    directory = steps.site.directory / "store"
    return {str(it.relative_to(directory)): it.read_bytes() for it in directory.rglob("*") if it.is_file()}


def enqueue(steps, *script: dict, **options: object) -> str:
    """Enqueues through the client, which uses the store."""
    return steps.perform(op("enqueue", task="parent", script=script, **options))[0]


@quick_styles
def test_only_values_above_the_threshold_are_stored(steps):
    serve(steps, 1000)
    job = steps.enqueue(length(run("inline", size=998)), length(run("stored", size=999)), sleep("nap", 20), key="42")
    assert steps.result(job) == [1000, 1001, None]

    data = json.dumps("x" * 999).encode()
    path = f"_/{sha256(b'42')}/{sha256(data)}"
    assert stored(steps) == {path: data}
    assert json.dumps({"$stored": path, "bytes": 1001}) in json.dumps(steps.saved(job)["stored"])

    # Every kind of value can now have ten times its limit.
    size = 10 * MIB
    script = [length(run("a", size=size)), length(receive("b")), start("c", text(size)), length(wait("c"))]
    job = enqueue(steps, *script, sleep("nap", 20), size=size, key="7")
    assert steps.perform(op("signal", id=job, name="b", size=size)) == [{"accepted": True, "value": size}]
    step, signal, child, result, _, argument = steps.result(job)
    assert (step, signal, result, argument, steps.steps_run(job)) == (size + 2, size + 2, size + 4, size, ["a"])
    assert steps.perform(length(op("result", id=child))) == [size + 4]
    assert {it.split("/")[1] for it in stored(steps)} == {sha256(b"42"), sha256(b"7")}


@pytest.mark.long
@pytest.mark.parametrize("has_store", [False, True])
def test_a_value_that_looks_like_a_reference_is_not_one(steps, has_store):
    serve(steps) if has_store else steps.serve()
    job = steps.enqueue(run("a", value=REFERENCE), receive("b"), sleep("nap", 20))
    assert steps.perform(op("signal", id=job, name="b", value=REFERENCE)) == [{"accepted": True, "value": REFERENCE}]
    assert steps.result(job) == [REFERENCE, REFERENCE, None]


@pytest.mark.long
def test_a_value_that_cannot_be_trusted_ends_its_job(steps):
    serve(steps, 1000)
    erased, changed, intact = (enqueue(steps, size=2000, key=key, delay_ms=HOUR_MS) for key in "abc")
    steps.perform(op("erase", key="a"))
    paths = {path.split("/")[1]: path for path in stored(steps)}
    assert paths.keys() == {sha256(b"b"), sha256(b"c")}
    file = steps.site.directory / "store" / paths[sha256(b"b")]
    file.write_bytes(file.read_bytes().replace(b"xx", b"xy"))

    def refer(path: str, key: str) -> str:
        message = {"payload": {"$stored": path, "bytes": file.stat().st_size}, "key": key}
        response = steps.site.node.http("POST", "/v1/topics/parent/produce/batch", {"messages": [message]})
        return response.json()["messages"][0]["id"]

    own = paths[sha256(b"c")]
    foreign, escaping = refer(own, "d"), refer(f"_/{sha256(b'd')}/../../{own}", "d")
    for job in (erased, changed, intact):
        steps.change(job, "reschedule?delay_ms=0")

    for job in (erased, changed, foreign, escaping):
        assert re.search("stor", error := steps.refusal(job)), error
        assert not steps.lines("enter", job)
    assert steps.result(intact) == steps.result(refer(own, "c")) == [2000]
    assert "key" in steps.perform(attempt(op("erase", key="")))[0]["text"]


@pytest.mark.long
def test_an_outage_of_the_store_costs_no_attempt_and_repeats_no_step(steps):
    serve(steps, 1000)
    reader = steps.enqueue(length(run("a", size=2000)), receive("go"))
    steps.wait_until_suspended(reader)

    steps.open("outage")
    error = steps.perform(attempt(op("enqueue", task="parent", script=[], size=2000)))[0]
    assert ("the store is down" in error["text"], len(steps.site.messages("parent"))) == (True, 1)
    steps.signal(reader, "go")
    writer = steps.enqueue(length(run("a", size=3000)), text(4000))
    until(lambda: len(steps.site.records.lines("outage")) >= 5)
    (steps.site.directory / "outage").unlink()

    assert steps.result(reader) == [2002, None]
    assert steps.result(writer)["bytes"] == len('[3002,""]') + 4000
    for job in (reader, writer):
        assert (steps.site.status(job)["attempts"], steps.steps_run(job)) == (1, ["a"])


@quick_styles
def test_no_personal_value_is_in_a_file_of_the_broker(steps, tmp_path):
    """Nor in its backup. After an erasure, the client cannot read the result either."""
    steps.tasks["parent"] = {"max_attempts": 2, "on_dead": [run("mourn", value=MARKER)]}
    serve(steps, 0)
    child = start("child", run("c", value=MARKER))
    scripts = {
        "done": [
            run("a", value=MARKER),
            op("save", name="cursor", value=MARKER),
            attempt(run("b", op("fail", message=MARKER))),
            child,
            wait("child"),
            loop("turns", 2, run("d", value=MARKER)),
            receive("go"),
            op("follow_up", task="child", script=[run("e", value=MARKER)]),
        ],
        "dead": [run("a", op("fail", message=MARKER))],
    }

    def call(operation: dict):
        """The script of this job is in the store already, as a client would have put it."""
        data = json.dumps({"script": [operation]}).encode()
        (file := steps.site.directory / "store/_/_" / sha256(data)).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
        message = {"payload": {"$stored": f"_/_/{file.name}", "bytes": len(data)}}
        response = steps.site.node.http("POST", "/v1/topics/child/produce/batch", {"messages": [message]})
        reference = steps.result(response.json()["messages"][0]["id"])
        return json.loads(stored(steps)[reference["$stored"]])[0]

    done, dead = (call(op("enqueue", task="parent", script=it, key="42")) for it in scripts.values())
    assert call(op("signal", id=done, name="go", value=MARKER)) == {"accepted": True, "value": MARKER}
    outputs = call(op("result", id=done))
    assert [outputs[0], outputs[2]["text"], outputs[4], outputs[6]] == [MARKER, MARKER, [MARKER], MARKER]
    assert "Error" in steps.death(dead)["last_error"]
    until(lambda: steps.lines("on_dead", dead) and not steps.site.group("child")["depth"])

    node = steps.site.node
    steps.enqueue(op("ignore", text="a value of the broker"), delay_ms=HOUR_MS)
    node.rows("backup", str(tmp_path / "backup"))
    node.stop()
    for directory in (node.directory, tmp_path / "backup"):
        files = [it.read_bytes() for it in directory.rglob("*") if it.is_file()]
        assert any(b"a value of the broker" in it for it in files)
        assert not any(MARKER.encode() in it for it in files)

    node.start()
    until(node.is_ready)
    call(op("erase", key="42"))
    assert not [path for path in stored(steps) if sha256(b"42") in path]
    assert call(attempt(op("result", id=done)))["error"] == "ResultUnavailableError"


@pytest.mark.parametrize("style", ["python", pytest.param("typescript", marks=pytest.mark.long)])
def test_the_other_language_reads_what_one_has_stored(steps):
    other = Scripts(copy.copy(steps.site), "")
    other.site.language = "python" if steps.site.language == "typescript" else "typescript"
    value = {"é": ["\N{GRINNING FACE}" * 500, 1.5]}

    worker = serve(steps, 1000)
    job = enqueue(steps, run("a", value=value), receive("b"), receive("c"), receive("go"), key="é")
    steps.perform(length(op("signal", id=job, name="b", value=value)), op("signal", id=job, name="c", value=REFERENCE))
    until(lambda: "go came" in steps.saved(job))
    assert worker.stop() == 0

    worker = serve(other, 1000)
    steps.signal(job, "go")
    assert steps.result(job).keys() == {"$stored", "bytes"}
    assert worker.stop() == 0

    steps.serve(STORE="store", INLINE_BYTES=str(MIB))
    assert steps.perform(op("result", id=job)) == [[value, value, REFERENCE, None]]
    assert steps.steps_run(job) == ["a"]


@pytest.mark.long
def test_a_worker_without_the_store_leaves_the_job_to_one_that_has_it(steps):
    steps.tasks["parent"] = {"max_attempts": 0}
    worker = serve(steps, 1000)
    job = enqueue(steps, size=2000, delay_ms=HOUR_MS)
    assert worker.stop() == 0

    steps.serve()
    steps.change(job, "reschedule?delay_ms=0")
    assert "store" in until(lambda: steps.site.status(job)["last_error"])
    serve(steps)
    assert steps.result(job) == [2000]


@pytest.mark.long
def test_a_store_changes_no_unique_key(steps):
    steps.tasks["parent"] = {"unique": True}
    worker = steps.serve()
    first = enqueue(steps, size=2000, delay_ms=HOUR_MS)
    assert worker.stop() == 0

    serve(steps, 1000)
    assert steps.result(enqueue(steps, size=2000)) == [2000]
    assert steps.site.wait_for_end(first)["cause"] == "superseded"


@pytest.mark.long
def test_a_schema_cannot_check_stored_arguments(steps):
    steps.site.node.http("POST", "/v1/topics", {"name": "parent", "preset": "jobs", "schema": {"type": "object"}})
    serve(steps, 1000)
    assert steps.result(enqueue(steps, size=10)) == [10]

    (error,) = steps.perform(attempt(op("enqueue", task="parent", script=[], size=2000)))
    assert "schema" in error["text"]


@pytest.mark.long
def test_a_stored_value_has_256_mib(steps):
    serve(steps)
    largest = 256 * MIB - len('""')
    assert steps.result(steps.enqueue(length(run("a", size=largest)), sleep("nap", 20))) == [256 * MIB, None]
    assert re.search("256 MiB|268,?435,?456", steps.refusal(steps.enqueue(run("a", size=largest + 1))))
    assert steps.result(steps.enqueue(text(largest - len("[]"))))["bytes"] == 256 * MIB
    (error,) = steps.perform(attempt(op("enqueue", task="parent", script=[], size=300 * MIB)))
    assert re.search("256 MiB|268,?435,?456", error["text"])

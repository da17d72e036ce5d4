"""Both clients check, store, inherit and read tags alike."""

import json

import pytest

TEN = [f"tag{number}" for number in range(10)]


def parent_of(by, tags=None, **arguments):
    return {"child": {"by": by, "options": {"tags": tags}, "input": arguments}}


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        (["customer:42", "order:1"], ["customer:42", "order:1"]),
        (["b", "a", "b"], ["b", "a"]),
        (TEN + TEN, TEN),
        (["é" * 64, ' "a",\\\n\x7f😀&=+'], ["é" * 64, ' "a",\\\n\x7f😀&=+']),
        ([], []),
        (None, []),
    ],
)
def test_tags_reach_the_header_the_list_and_the_job(finder, given, stored):
    finder.call("enqueue", "sync", tags=given, key="k")
    finder.call("enqueue_many", "sync", tags=given)

    for message in finder.site.messages(f"{finder.app}.sync"):
        headers = [json.loads(it["value"]) for it in message.get("headers", []) if it["name"] == "mortarmq-tags"]
        assert headers == ([stored] if stored else [])
    assert [job["tags"] for job in finder.seen("list_jobs", "sync")] == [stored] * 3
    assert finder.seen("drain") == [stored] * 3


@pytest.mark.parametrize("method", ["enqueue", "enqueue_many"])
@pytest.mark.parametrize(
    ("tags", "problem"),
    [
        ("customer:42", "of strings, not "),
        ("", "of strings, not "),
        ({"customer": "42"}, "of strings, not "),
        ([42], "a tag must be a string"),
        ([None], "a tag must be a string"),
        ([""], "1 to 128 bytes, not 0"),
        (["é" * 64 + "x"], "1 to 128 bytes, not 129"),
        (["\ud83d"], "valid Unicode"),
        ([*TEN, "more"], "up to 10 tags, not 11"),
    ],
)
def test_bad_tags_fail_before_any_request(finder, method, tags, problem):
    finder.intercept(lambda *_: pytest.fail("a request was sent"))
    assert problem in finder.attempt(method, "sync", tags=tags).error


@pytest.mark.parametrize("header", ["", "[", '"a"', '{"a":1}', '["a",1]', "null", json.dumps([*TEN, "x"]), "[" * 5000])
def test_malformed_header_reads_as_no_tags(finder, header):
    (job,) = finder.publish(f"{finder.app}.sync", headers={"mortarmq-tags": header})

    assert [it["tags"] for it in finder.seen("list_jobs", "sync")] == [[]]
    assert (finder.seen("drain"), finder.states(job)) == ([[]], ["done"])


def test_tags_are_no_part_of_a_unique_key(finder):
    finder.tasks = ["unique"]
    jobs = [finder.call("enqueue", "unique", tags=[tag]) for tag in "ab"]

    assert (finder.seen("drain"), finder.states(*jobs)) == ([["b"]], ["dropped", "done"])


@pytest.mark.parametrize("by", ["follow_up", "start", "map"])
def test_descendants_inherit_tags_and_add_their_own(finder, by):
    finder.call("enqueue", "sync", parent_of(by, ["b", "c"], **parent_of(by)), tags=["a", "b"])

    assert finder.seen("drain") == [["a", "b"], ["a", "b", "c"], ["a", "b", "c"]]


@pytest.mark.parametrize(("by", "state"), [("follow_up", "retrying"), ("start", "dead"), ("map", "dead")])
def test_too_many_through_inheritance(finder, by, state):
    job = finder.call("enqueue", "sync", parent_of(by, ["tag0", "more"]), tags=TEN)

    assert (finder.seen("drain"), finder.states(job)) == ([TEN], [state])
    assert "up to 10 tags, not 11, of which it inherits 10" in finder.site.status(job)["last_error"]


def test_children_of_a_direct_call_have_tags(finder):
    assert finder.seen("call", "sync", parent_of("start", ["a"], **parent_of("map", ["b"]))) == [[], ["a"], ["a", "b"]]


def test_on_dead_has_the_tags(finder):
    finder.tasks = ["doomed"]
    finder.call("enqueue", "doomed", {"error": "no"}, tags=["a"])

    assert finder.seen("drain") == [["a"]] * 3

"""Both clients find, count and change the jobs that match a filter alike."""

import time

import pytest

from harness import until

CHANGES = ["retry_jobs", "cancel_jobs", "purge_jobs"]
TAGGED = {"headers": {"mortarmq-tags": '["a"]'}}
CLIENT = {"X-Narad-Client": "test 1"}
SKIPPED = {"topic": "somewhere", "reason": "a record is corrupt", "count": 1}
OUT_OF_TIME = {"status": 503, "error": "out of time", "code": "READ_ONLY_DEGRADED", "outcome": "refused"}

# By name: the task, the input and the options of each job. Those without a delay run.
JOBS = {
    "done": ("sync", {"note": "order 17"}, {"key": "42", "tags": ["customer:42"]}),
    "currency": ("sync", {"error": "no currency for order 1"}, {"key": "42", "tags": ["customer:42", "é &=+,"]}),
    "currency2": ("mail", {"error": "no currency for order 2"}, {"key": "7", "tags": ["customer:7"]}),
    "refused": ("mail", {"error": "refused"}, {"tags": ["customer:42"]}),
    "delayed": ("sync", {"note": "order 170"}, {"key": "42", "tags": ["customer:42", "é &=+,"], "delay": 3600}),
    "untagged": ("mail", {}, {"delay": 3600}),
}
SEARCHES = [
    ({}, " ".join(JOBS)),
    ({"tags": ["customer:42"]}, "done currency refused delayed"),
    ({"tags": ["customer:42", "é &=+,"]}, "currency delayed"),
    ({"tags": ["customer:4"]}, ""),
    ({"key": "42"}, "done currency delayed"),
    ({"text": "ORDER 17"}, "done"),
    ({"error": "no currency"}, "currency currency2"),
    ({"state": "dead"}, "currency currency2 refused"),
    ({"state": ["done", "delayed"], "key": "42"}, "done delayed"),
    ({"task": "mail", "tags": ["customer:42"]}, "refused"),
    ({"task": {"object": "mail"}}, "currency2 refused untagged"),
    ({"task": ["sync", "mail", "sync"], "state": "delayed"}, "delayed untagged"),
    ({"since": 1, "until": 4e12}, " ".join(JOBS)),
    ({"since": 4e12}, ""),
    ({"until": 1}, ""),
]


@pytest.fixture
def jobs(finder):
    """The ids of `JOBS`."""
    ids = {name: finder.call("enqueue", task, value, **options) for name, (task, value, options) in JOBS.items()}
    finder.call("drain")
    return ids


def ids_of(found):
    return sorted(job["id"] for job in found)


def dead_jobs(finder, count, task="sync"):
    ids = finder.publish(f"{finder.app}.{task}", count, **TAGGED)
    kill(finder, count, task)
    return ids


def kill(finder, count, task="sync"):
    topic = f"/v1/topics/{finder.app}.{task}"
    while count:
        leased = finder.node.http("GET", f"{topic}/consume?max={min(count, 100)}&wait=5s", headers=CLIENT).json()[
            "messages"
        ]
        for message in leased:
            finder.node.http("POST", f"{topic}/ack?settle=dead&receipt_handle={message['receipt_handle']}")
        count -= len(leased)


def result(matched, changed, failed=None):
    return {"matched": matched, "changed": changed, "failed": failed or {}}


def test_each_condition_selects_and_counts(finder, jobs):
    for query, names in SEARCHES:
        assert ids_of(finder.seen("jobs", **query)) == sorted(jobs[name] for name in names.split()), query
        assert finder.call("count_jobs", **query)["total"] == len(names.split()), query


def test_count_adds_up_the_tasks_and_its_groups_select(finder, jobs):
    count = finder.call("count_jobs")
    assert (count["states"], count["other_errors"]) == ({"done": 1, "dead": 3, "delayed": 2}, 0)
    (largest, number), (_, other) = count["errors"].items()
    assert (largest.endswith("no currency for order #"), number, other) == (True, 2, 1)

    assert ids_of(finder.seen("jobs", error_group=largest)) == sorted([jobs["currency"], jobs["currency2"]])


@pytest.mark.parametrize("tasks", [["sync", "mail"], []])
def test_found_job_has_its_task_tags_and_input(finder, jobs, tasks):
    finder.tasks = tasks
    expected = {"id": jobs["done"], "task": f"{finder.app}.sync", "tags": ["customer:42"], "input": JOBS["done"][1]}
    for task in ({}, {"task": "sync"}, {"task": f"{finder.app}.sync"}):
        assert finder.seen("jobs", state="done", **task) == [expected]


@pytest.mark.parametrize(
    ("method", "options", "names", "state"),
    [
        ("retry_jobs", {"tags": ["customer:42"]}, "currency refused", "pending"),
        ("retry_jobs", {"error": "no currency", "state": "dead"}, "currency currency2", "pending"),
        ("retry_jobs", {"all": True}, "currency currency2 refused", "pending"),
        ("purge_jobs", {"key": "42"}, "currency", "purged"),
        ("purge_jobs", {"task": "mail"}, "currency2 refused", "purged"),
        ("cancel_jobs", {"key": "42"}, "delayed", "canceled"),
        ("cancel_jobs", {"all": True}, "delayed untagged", "canceled"),
        ("cancel_jobs", {"state": "pending"}, "", "canceled"),
    ],
)
def test_change_takes_exactly_its_matches_and_a_dry_run_none(finder, jobs, method, options, names, state):
    def states():
        return dict(zip(jobs, finder.states(*jobs.values()), strict=True))

    before, count = states(), len(names.split())
    assert (finder.call(method, dry_run=True, **options), states()) == (result(count, 0), before)
    assert (finder.call(method, **options), states()) == (
        result(count, count),
        before | dict.fromkeys(names.split(), state),
    )
    assert finder.call(method, **options) == result(0, 0)


@pytest.mark.parametrize(
    ("methods", "options", "problem"),
    [
        (CHANGES, {}, "needs a condition"),
        (CHANGES, {"all": False, "dry_run": False, "on_progress": True}, "needs a condition"),
        (CHANGES, {"all": "no"}, "all must be"),
        (CHANGES, {"all": True, "dry_run": "yes"}, "must be"),
        (CHANGES, {"state": "done"}, "jobs that are done"),
        (CHANGES, {"state": ["dead", "pending"]}, "jobs that are"),
        (CHANGES, {"all": True, "key": None}, "key is empty"),
        (["cancel_jobs"], {"running": True}, "needs a condition"),
        (["cancel_jobs"], {"state": "running"}, "pass `running"),
        (["cancel_jobs"], {"key": "k", "children": "no"}, "children must be"),
        (["retry_jobs", "purge_jobs"], {"key": "k", "running": True}, "unknown"),
        *(
            (["jobs", "count_jobs", *CHANGES], options, problem)
            for options, problem in [
                *(
                    ({name: value}, "is empty")
                    for name in ("key", "text", "error", "error_group")
                    for value in ("", None)
                ),
                *(({name: value}, "is empty") for name in ("tags", "state", "task") for value in ("", [], None)),
                ({"since": None}, "since is empty"),
                ({"text": " \n"}, "text is empty"),
                ({"tags": "a"}, "of strings, not"),
                ({"tags": [""]}, "1 to 128 bytes"),
                ({"key": 42}, "key must be a str"),
                ({"state": "failed"}, "unknown state"),
                ({"task": 1}, "task must be a task or its name"),
                ({"since": 2000, "until": 1000}, "since is later than until"),
                ({"tag": "a"}, "unknown"),
            ]
        ),
    ],
)
def test_mistake_is_refused_before_any_request(finder, methods, options, problem):
    finder.intercept(lambda *_: pytest.fail("a request was sent"))
    for method in methods:
        assert problem in finder.attempt(method, **options).error, method


@pytest.mark.parametrize("method", ["jobs", "count_jobs", *CHANGES])
def test_unknown_option_lists_task_only_for_an_app(finder, method):
    assert ", task" in finder.attempt(method, tag="a").error

    error = finder.attempt("find_jobs" if method == "jobs" else method, "topic", tag="a").error
    assert ("unknown" in error, "task" in error) == (True, False)


def test_named_app_has_only_its_own_tasks(finder):
    app = finder.app
    own = [f"{app}.sync", f"{app}.not-imported", f"{app}.declared.here"]
    others = [f"{app}x.sync", f"x.{app}.sync", f"{app}.eu.sync", f"{app}.eu.declared", f"{app}.borrowed", app]
    ids = {topic: finder.publish(topic, **TAGGED)[0] for topic in own + others}
    for name, topic in [(app, own[2]), (f"{app}.eu", others[3]), ("other", others[4])]:
        declaration = {"app": name, "worker": topic, "phase": "start", "tasks": [{"topic": topic}]}
        finder.node.http("POST", "/v1/declarations", declaration, CLIENT)

    assert ids_of(finder.seen("jobs", tags=["a"])) == sorted(ids[topic] for topic in own)
    for topic in [*others, "eu.sync", "typo"]:
        assert "has no task named" in finder.attempt("cancel_jobs", task=topic).error
    assert finder.call("cancel_jobs", all=True) == result(3, 3)
    assert finder.states(*ids.values()) == ["canceled"] * len(own) + ["pending"] * len(others)


def test_app_without_a_name_has_the_tasks_that_it_defines_or_names(finder):
    name, finder.app = finder.app, None
    ids = [finder.publish(topic, **TAGGED)[0] for topic in (f"{name}-own", f"{name}-other", f"{name}.sync")]

    finder.tasks = []
    assert "import them, or pass `task`" in finder.attempt("jobs", tags=["a"]).error
    assert "has no task named" in finder.attempt("jobs", task=f"{name}.typo").error
    assert ids_of(finder.seen("jobs", task=[f"{name}-other", f"{name}.sync"])) == sorted(ids[1:])

    declaration = {"app": name, "worker": name, "phase": "start", "tasks": [{"topic": f"{name}.sync"}]}
    finder.node.http("POST", "/v1/declarations", declaration, CLIENT)
    assert finder.call("count_jobs", task=f"{name}.sync", tags=["a"])["total"] == 1

    finder.tasks = [f"{name}-own", "without-a-topic"]
    assert finder.call("cancel_jobs", tags=["a"]) == result(1, 1)
    assert finder.states(*ids) == ["canceled", "pending", "pending"]


def test_client_searches_a_plain_topic(finder):
    topic = f"{finder.app}-plain"
    finder.node.http("POST", "/v1/topics", {"name": topic})
    finder.node.http("PUT", f"/v1/topics/{topic}/groups/audit", {})
    (job,), _ = finder.publish(topic, payload={"n": 1}, **TAGGED), finder.publish(topic)

    assert finder.seen("find_jobs", topic, tags=["a"], group="audit") == [{"id": job, "input": {"n": 1}}]
    assert "needs a condition" in finder.attempt("cancel_jobs", topic, group="audit").error
    assert finder.call("cancel_jobs", topic, tags=["a"], group="audit") == result(1, 1)
    assert finder.call("count_jobs", topic, group="audit")["states"] == {"pending": 1, "canceled": 1}
    assert finder.call("count_jobs", topic, group="default")["states"] == {"pending": 2}
    assert "NotFoundError" in finder.attempt("count_jobs", "missing").error


def test_running_jobs_and_children_follow_the_options(finder):
    child = {"by": "start", "options": {"delay": 3600, "key": "child"}, "input": {}, "then_fail": True}
    parents = [finder.call("enqueue", "sync", {"child": child}, key=key) for key in "ab"]
    finder.call("drain")
    assert finder.call("cancel_jobs", key="a", children=False) == result(1, 1)
    assert finder.call("cancel_jobs", key="b") == result(1, 1)
    assert finder.states(*parents) == ["canceled"] * 2
    assert finder.call("count_jobs", key="child")["states"] == {"delayed": 1, "canceled": 1}

    (running,) = finder.publish(f"{finder.app}.sync", key="c")
    finder.node.http("GET", f"/v1/topics/{finder.app}.sync/consume?wait=5s")
    assert (finder.call("cancel_jobs", key="c"), finder.states(running)) == (result(0, 0), ["running"])
    assert (finder.call("cancel_jobs", key="c", running=True), finder.states(running)) == (result(1, 1), ["canceled"])


@pytest.mark.parametrize("parent_task", ["bill", "sync"], ids=["parent first", "child first"])
@pytest.mark.parametrize(("query", "count"), [({"tags": ["a"]}, 2), ({"text": "parent"}, 1)])
def test_child_of_a_canceled_job_counts_only_if_it_matches(finder, parent_task, query, count):
    finder.tasks = [parent_task, "mail"]
    child = {"by": "wait", "options": {"delay": 3600}, "input": {}}
    finder.call("enqueue", parent_task, {"note": "parent", "child": child}, tags=["a"])
    finder.call("drain")

    assert finder.call("cancel_jobs", **query) == result(count, count)
    assert finder.call("count_jobs")["states"] == {"canceled": 2}


@pytest.mark.parametrize(("route", "failures"), [("count", 0), ("jobs", 1)])
def test_cancel_adds_up_if_a_job_starts_meanwhile(finder, route, failures):
    finder.publish(f"{finder.app}.sync", 2)

    def start_one(own, body, forward):
        answer = forward(body)
        if own == route:
            finder.node.http("GET", f"/v1/topics/{finder.app}.sync/consume?wait=5s")
        return answer

    finder.intercept(start_one)
    canceled = finder.call("cancel_jobs", task="sync")
    assert (canceled["matched"], canceled["changed"], len(canceled["failed"])) == (1 + failures, 1, failures)


def test_many_pages_with_progress(finder):
    ids = finder.publish(f"{finder.app}.sync", 450, **TAGGED)
    assert ids_of(finder.seen("jobs", tags=["a"])) == sorted(ids)

    sizes = []
    finder.intercept(
        lambda route, body, forward: (route == "cancel" and sizes.append(len(body["ids"]))) or forward(body)
    )
    outcome = finder.attempt("cancel_jobs", tags=["a"], on_progress=True)
    assert (outcome.result, max(sizes), sum(sizes)) == (result(450, 450), 200, 450)
    assert outcome.seen == [result(450, sum(sizes[:count])) for count in range(len(sizes) + 1)]


@pytest.mark.parametrize("method", ["count_jobs", "cancel_jobs"])
def test_pages_of_a_count_add_up(finder, method):
    finder.publish(f"{finder.app}.sync")
    pages = [
        lambda forward: forward(None) | {"next_page_token": "older"},
        lambda _: {"count": 2, "states": {"pending": 2}, "newest_at_ms": 1, "next_page_token": ""},
    ]
    finder.intercept(lambda route, body, forward: pages.pop(0)(forward) if route == "count" else forward(body))

    count = {"total": 3, "states": {"pending": 3}, "errors": {}, "other_errors": 0}
    if method == "count_jobs":
        assert finder.call(method, task="sync") == count
    else:
        assert finder.call(method, task="sync", dry_run=True) == result(3, 0)


def test_retry_leaves_out_jobs_that_die_later_or_again(finder):
    ids, retried = dead_jobs(finder, 3), []

    def die_after_the_count(route, body, forward):
        answer = forward(body)
        if route == "count" and answer.get("count"):
            until(lambda: time.time() * 1000 > answer["newest_at_ms"] + 5)
            finder.node.http("POST", f"/v1/jobs/{ids[0]}/retry")
            kill(finder, 1)
            dead_jobs(finder, 1)
        retried.extend(body["ids"] if route == "retry" else [])
        return answer

    finder.intercept(die_after_the_count)
    assert (finder.call("retry_jobs", tags=["a"]), sorted(retried)) == (result(3, 2), sorted(ids[1:]))


def test_job_that_has_changed_meanwhile_is_a_failure_and_no_exception(finder):
    ids = dead_jobs(finder, 2)

    def retry_first(route, body, forward):
        if route == "purge":
            finder.node.http("POST", f"/v1/jobs/{ids[0]}/retry")
        return forward(body)

    finder.intercept(retry_first)
    purged = finder.call("purge_jobs", tags=["a"])
    assert (purged["matched"], purged["changed"], list(purged["failed"])) == (2, 1, [ids[0]])
    assert "pending" in purged["failed"][ids[0]]
    assert finder.states(*ids) == ["pending", "purged"]


@pytest.mark.parametrize(
    ("refusal", "capacity", "changed", "requests"),
    [(OUT_OF_TIME, 1, 7, 7), (OUT_OF_TIME, 0, 0, 5), (OUT_OF_TIME | {"outcome": "unknown"}, 1, 1, 1)],
)
def test_only_jobs_that_were_refused_for_now_are_sent_again(finder, refusal, capacity, changed, requests):
    dead_jobs(finder, 7)
    batches = []

    def run_out_of_time(route, body, forward):
        if route != "retry":
            return forward(body)
        batches.append(ids := body["ids"])
        results = forward(body | {"ids": ids[:capacity]})["results"] if capacity else []
        return {"results": results + [{"id": it, **refusal} for it in ids[capacity:]]}

    finder.intercept(run_out_of_time)
    retried = finder.call("retry_jobs", all=True)
    assert (retried["changed"], len(batches)) == (changed, requests)
    assert list(retried["failed"].values()) == ["out of time"] * (7 - changed)


@pytest.mark.parametrize("mark", [{"skipped": [SKIPPED]}, {"stale": True}])
@pytest.mark.parametrize(
    ("method", "route", "changed"),
    [("jobs", "jobs", 0), ("count_jobs", "count", 0), ("cancel_jobs", "count", 2), ("cancel_jobs", "jobs", 2)],
)
def test_skipped_jobs_raise_after_the_others(finder, mark, method, route, changed):
    ids = [finder.publish(f"{finder.app}.{task}", **TAGGED)[0] for task in finder.tasks]
    marks = [mark]
    finder.intercept(lambda own, body, forward: forward(body) | (marks.pop() if own == route and marks else {}))

    outcome = finder.attempt(method, tags=["a"])
    assert outcome.error.startswith("IncompleteSearchError: the search is incomplete")
    assert outcome.error.endswith("somewhere: a record is corrupt" if "skipped" in mark else "has no leader")
    assert finder.states(*ids).count("canceled") == changed
    match method:
        case "jobs":
            assert ids_of(outcome.seen) == sorted(ids)
        case "count_jobs":
            assert outcome.result["total"] == 2
        case _:
            assert outcome.result == result(2, 2)


def test_text_in_the_store_is_no_silent_miss(finder):
    finder.site.create_topic(f"{finder.app}.sync")
    finder.node.http("POST", f"/v1/topics/{finder.app}.sync/produce", b'{"$stored":"_/_/0","bytes":100}')

    for method in ("jobs", "count_jobs", "cancel_jobs"):
        assert finder.attempt(method, text="ada").error.startswith("IncompleteSearchError"), method
    assert finder.attempt("cancel_jobs", text="ada", dry_run=True).error.startswith("IncompleteSearchError")


def test_purge_of_one_job_can_be_repeated(finder):
    (dead,), (pending,) = dead_jobs(finder, 1), finder.publish(f"{finder.app}.sync")

    assert [finder.call("purge", dead) for _ in range(2)] == [True, True]
    assert finder.attempt("purge", pending).error.startswith("JobConflictError")

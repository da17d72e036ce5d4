"""A worker repeats no finished work when it is stalled, or when the broker cannot take that work."""

import json
import os
import signal
import sys
import threading
import time
from contextlib import closing

import pytest

from harness import until
from harness.nodes import Node, request, running

from .sites import Site, Worker, is_alive, is_stopped
from .small_disk import SmallDisk

JSON = {"Content-Type": "application/json"}
LEASE_S = 3
REPORTED_S = 2.5
"""A request that has had no answer for this long is known to the worker's parent."""

both_languages = pytest.mark.parametrize("style", ["python", "typescript"])


class Shop:
    """Runs programs/outages.py or programs/outages.mjs."""

    def __init__(self, site: Site, disk: SmallDisk, style: str) -> None:
        self.site = site
        self.node = site.node
        self._disk = disk
        self._variables = {"ASYNC": "1" if style == "python-async" else ""}

    def serve(self, *flags: object, lease_s: int = LEASE_S, **options) -> Worker:
        return self.site.start(*flags, program="outages", lease_s=lease_s, **self._variables, **options)

    def consume(self) -> Worker:
        """Starts a plain worker, and returns when it has handled a message."""
        self.site.create_topic("mail")
        command = [sys.executable, "consumer.py"] if self.site.language == "python" else ["node", "consumer.mjs"]
        worker = self.site.run(command, {"LEASE_S": str(LEASE_S)})
        self.site.wait_for_end(self.site.enqueue("mail", "first"))
        return worker

    def hold(self, *files: str) -> None:
        for file in files:
            (self.site.directory / file).touch()

    def let_go(self, *files: str) -> None:
        for file in files:
            (self.site.directory / file).unlink()

    def names(self, event: str) -> list[str]:
        return sorted(line["name"] for line in self.site.records.lines(event))

    def wait_for(self, event: str, name: str) -> dict:
        return until(lambda: [line for line in self.site.records.lines(event) if line["name"] == name])[0]

    def begin(self, task: str, does: object, *names: str) -> str:
        """Enqueues a job, and returns when it is held inside the work of these names."""
        self.hold(*(f"{name}.inside" for name in names))
        job = self.site.enqueue(task, does)
        for name in names:
            self.wait_for("began", name)
        return job

    def finish(self, *names: str) -> None:
        for name in names:
            self.let_go(f"{name}.inside")
            self.wait_for("worked", name)

    def restart_node(self) -> None:
        self.node.kill()
        self.node.start()
        until(self.node.is_ready)

    def fill_disk(self) -> None:
        self.site.create_topic("probe")
        self._disk.fill()
        until(lambda: request(self.node.ports["http"], "POST", "/v1/topics/probe/produce", b"{}", JSON).status == 503)

    def free_disk(self) -> None:
        self._disk.free()

    def enqueue_paused(self, count: int, task: str, does: object) -> list[str]:
        """A full disk takes no jobs, so a test stores them first, and calls `resume` later."""
        self.node.http("POST", f"/v1/topics/{task}/groups/default/pause", {})
        return self.site.enqueue_many(count, task, does)

    def resume(self, task: str) -> None:
        self.node.http("POST", f"/v1/topics/{task}/groups/default/resume", {})

    def assert_done_at_once(self, job: str) -> None:
        status = self.site.wait_for_end(job)
        assert (status["state_name"], status["attempts"]) == ("done", 1), status


@pytest.fixture
def disk(tmp_path):
    with closing(SmallDisk(tmp_path / "node/data")) as disk:
        yield disk


@pytest.fixture
def node(tmp_path, disk):
    node = Node(tmp_path / "node", disk_reserve_bytes=32 << 20, journal_file_bytes=8 << 20)
    node.prefix = disk.prefix
    with running(node):
        yield node


@pytest.fixture
def shop(style, tmp_path, node, proxy, disk):
    with closing(Site(style.removesuffix("-async"), tmp_path / "site", node, proxy.endpoint)) as site:
        yield Shop(site, disk, style)


@both_languages
@pytest.mark.parametrize("start", [Shop.serve, Shop.consume], ids=["tasks", "plain"])
def test_a_woken_worker_does_not_start_a_job_whose_lease_has_expired(shop, start):
    """Only the poll that is open during the stall can lease the job, so the test repeats until one has."""
    stalled = start(shop)

    def lease_during_stall():
        stalled.process.send_signal(signal.SIGSTOP)
        job = shop.site.enqueue("mail", "letter")
        time.sleep(0.3)
        if shop.site.status(job)["state_name"] == "running":
            return job
        stalled.process.send_signal(signal.SIGCONT)
        shop.site.wait_for_end(job)
        return None

    job = until(lease_during_stall)
    other = shop.serve()
    shop.site.wait_for_end(job)
    other.stop()
    stalled.process.send_signal(signal.SIGCONT)

    shop.site.wait_for_end(shop.site.enqueue("mail", "later"))
    assert [line["worker"] for line in shop.site.records.lines("began") if line["job"] == job] == [other.number]


def test_a_job_whose_parent_is_stalled_begins_no_step_after_its_lease(shop):
    stalled = shop.serve()
    shop.hold("charge.before")
    job = shop.site.enqueue("order", [["reserve"], ["charge"]])
    shop.wait_for("reached", "charge")
    stalled.process.send_signal(signal.SIGSTOP)

    shop.serve()
    shop.site.wait_for_end(job)
    shop.let_go("charge.before")
    time.sleep(1.5)
    assert shop.names("began") == ["charge", "reserve"]


def test_a_job_that_is_stalled_while_it_renews_its_lease_begins_no_step_after_that_lease(shop, proxy):
    stalled = shop.serve()
    shop.hold("charge.before")
    job = shop.site.enqueue("order", [["charge"]])
    pid = shop.wait_for("reached", "charge")["pid"]
    other = shop.serve()
    time.sleep(LEASE_S)
    is_stalled = threading.Event()

    def stall_at_renewal(data: bytes) -> None:
        """The broker grants the renewal, but the job reads that only when the renewed lease has ended too."""
        if b"extend=true" in data and not is_stalled.is_set():
            stalled.process.send_signal(signal.SIGSTOP)
            os.kill(pid, signal.SIGSTOP)
            until(lambda: is_stopped(pid), interval_s=0.01)
            is_stalled.set()

    proxy.inspect = stall_at_renewal
    shop.let_go("charge.before")
    until(is_stalled.is_set)
    shop.site.wait_for_end(job)
    os.kill(pid, signal.SIGCONT)
    time.sleep(1.5)
    assert [line["worker"] for line in shop.site.records.lines("began")] == [other.number]


@both_languages
def test_a_job_that_outlasts_its_first_lease_begins_a_step_even_on_a_full_disk(shop):
    shop.serve()
    shop.hold("charge.before")
    job = shop.site.enqueue("order", [["reserve"], ["charge"]])
    shop.wait_for("reached", "charge")
    shop.fill_disk()
    time.sleep(LEASE_S)

    shop.let_go("charge.before")
    shop.wait_for("worked", "charge")
    shop.free_disk()
    shop.assert_done_at_once(job)


@pytest.mark.parametrize(
    ("outage", "early", "late"),
    [
        ("down", ["charge"], []),
        ("down", ["charge", "ship"], ["wrap"]),
        ("frozen", [], ["charge"]),
        ("frozen", ["charge", "ship", "wrap"], []),
    ],
    ids=["down, finished", "down, both", "frozen, running", "frozen, finished"],
)
def test_steps_outlast_an_outage_that_is_longer_than_their_lease(shop, outage, early, late):
    """The `early` steps end at the start of the outage, and the `late` ones after the length of a lease."""
    shop.serve()
    names = early + late
    job = shop.begin("order", [names, ["thank"]], *names)
    if outage == "down":
        shop.node.kill()
    else:
        shop.node.send_signal(signal.SIGSTOP)
    shop.finish(*early)
    time.sleep(LEASE_S + 2)
    shop.let_go(*(f"{name}.inside" for name in late))
    time.sleep(0.5)
    assert "thank" not in shop.names("began")

    # The restart also drops the requests that a frozen node has received.
    shop.restart_node()
    shop.assert_done_at_once(job)
    assert shop.names("began") == sorted([*names, "thank"])


@both_languages
@pytest.mark.parametrize("lease_s", [LEASE_S, 30], ids=["longer than the lease", "shorter than the lease"])
def test_a_start_outlasts_an_outage(shop, lease_s):
    shop.serve(lease_s=lease_s, TIMEOUT_S="5")
    job = shop.begin("campaign", "plan", "plan")
    shop.node.kill()
    shop.finish("plan")

    time.sleep(LEASE_S + 3)
    shop.restart_node()
    shop.assert_done_at_once(job)
    assert len(shop.site.messages("mail")) == 1


def test_a_wait_for_a_save_does_not_count_toward_the_timeout(shop):
    shop.serve(lease_s=30, TIMEOUT_S="5")
    job = shop.begin("order", [["charge"], ["ship"]], "charge")
    shop.hold("ship.inside")
    shop.fill_disk()
    shop.finish("charge")

    time.sleep(5.5)
    shop.free_disk()
    shop.wait_for("began", "ship")
    time.sleep(0.3)
    shop.finish("ship")
    shop.assert_done_at_once(job)
    assert shop.names("began") == ["charge", "ship"]


@both_languages
def test_the_timeout_continues_after_a_wait_for_a_save(shop):
    shop.serve(lease_s=30, TIMEOUT_S="4")
    job = shop.begin("order", [["charge"], ["ship"]], "charge")
    shop.hold("ship.inside")
    shop.fill_disk()
    shop.finish("charge")

    time.sleep(REPORTED_S)
    shop.free_disk()
    assert "timeout" in until(lambda: shop.site.status(job).get("last_error"))


@both_languages
@pytest.mark.parametrize("task", ["order", "invoice"])
def test_finished_work_outlasts_the_kill_of_its_process_for_a_stuck_neighbor(shop, task):
    shop.serve(grace_s=1)
    shop.begin("hang", "neighbor", "neighbor")
    job = shop.begin(task, [["charge"]] if task == "order" else "charge", "charge")
    shop.node.kill()
    shop.finish("charge")

    pid = shop.wait_for("worked", "charge")["pid"]
    until(lambda: not is_alive(pid))
    shop.let_go("neighbor.inside")
    shop.restart_node()
    shop.assert_done_at_once(job)
    assert shop.names("began").count("charge") == 1
    if task == "invoice":
        assert (shop.site.status(job)["result"], len(shop.site.messages("mail"))) == ("charge", 1)


@both_languages
def test_a_finished_step_outlasts_a_crash_of_its_process_on_a_full_disk(shop):
    shop.serve(lease_s=30)
    job = shop.begin("order", [["charge"]], "charge")
    shop.fill_disk()
    shop.finish("charge")
    time.sleep(REPORTED_S)

    os.kill(shop.wait_for("worked", "charge")["pid"], signal.SIGKILL)
    time.sleep(1)
    shop.free_disk()
    assert shop.site.wait_for_end(job)["state_name"] == "done"
    assert shop.names("began") == ["charge"]


@both_languages
def test_the_parent_stores_a_later_step_with_a_higher_number_than_a_lost_save(shop, proxy):
    """The lost save may yet arrive, and would replace the values of a save with the same number."""
    saves = []

    def lose_saves(data: bytes) -> int | None:
        body = data.rpartition(b"\r\n\r\n")[2]
        if not body.startswith(b'{"values":'):
            return None
        saves.append(json.loads(body))
        return 0 if is_alive(pid) else None

    shop.serve(lease_s=30)
    job = shop.begin("order", [["charge", "ship"]], "charge", "ship")
    pid = shop.wait_for("began", "charge")["pid"]
    proxy.inspect = lose_saves
    shop.finish("charge")
    lost = until(lambda: saves)[0]
    shop.finish("ship")
    time.sleep(REPORTED_S)

    os.kill(pid, signal.SIGKILL)
    assert shop.site.wait_for_end(job)["state_name"] == "done"
    assert shop.names("began") == ["charge", "ship"]
    assert next(it for it in saves if it != lost)["number"] > lost["number"]


@both_languages
def test_a_stopping_worker_saves_a_step_if_the_broker_returns_after_the_grace_period(shop):
    worker = shop.serve(lease_s=30, grace_s=1)
    job = shop.begin("order", [["charge"]], "charge")
    shop.node.kill()
    shop.finish("charge")

    worker.process.terminate()
    time.sleep(4)
    shop.restart_node()
    assert worker.process.wait(30) == 0
    shop.serve()
    shop.assert_done_at_once(job)
    assert shop.names("began") == ["charge"]


@both_languages
def test_a_stopping_worker_releases_a_job_whose_save_a_full_disk_refuses(shop):
    worker = shop.serve(lease_s=60, grace_s=1)
    job = shop.begin("order", [["charge"]], "charge")
    shop.fill_disk()
    shop.finish("charge")

    worker.process.terminate()
    assert worker.process.wait(20) == 0
    assert shop.site.leases(job)[0].outcome == "released"
    (warning,) = (line for line in worker.log().splitlines() if "is not stored" in line)
    assert job in warning
    assert 'may repeat the step "charge"' in warning


@both_languages
def test_a_cancel_ends_the_wait_for_a_save(shop):
    shop.serve()
    job = shop.begin("order", [["charge"]], "charge")
    shop.fill_disk()
    shop.finish("charge")
    time.sleep(REPORTED_S)

    shop.node.http("POST", f"/v1/jobs/{job}/cancel?running=true", {})
    until(lambda: shop.site.group("order")["in_flight"] == 0)
    assert shop.site.status(job)["state_name"] == "canceled"


@pytest.mark.parametrize(
    ("style", "task"),
    [(it, "order") for it in ("python", "python-async", "typescript")]
    + [(it, task) for it in ("python", "typescript") for task in ("invoice", "campaign")],
)
def test_jobs_that_wait_for_a_full_disk_leave_their_slots_to_other_tasks(shop, task):
    shop.serve("--concurrency=2", lease_s=30)
    waiting = shop.enqueue_paused(6, task, [["charge"]] if task == "order" else "charge")
    letters = shop.enqueue_paused(20, "mail", "letter")
    shop.fill_disk()
    shop.resume(task)
    until(lambda: shop.names("worked").count("charge") >= 2)

    shop.resume("mail")
    for job in letters:
        shop.assert_done_at_once(job)
    time.sleep(REPORTED_S)
    # The slot of the first job that waits to enqueue another can go to a third one.
    assert shop.names("began").count("charge") <= (2 if task == "order" else 3)

    shop.free_disk()
    for job in waiting:
        shop.assert_done_at_once(job)
    assert shop.names("began").count("charge") == 6


@both_languages
def test_a_worker_keeps_a_bounded_number_of_results_until_a_full_disk_takes_them(shop):
    shop.serve("--concurrency=4")
    reports, [letter] = shop.enqueue_paused(400, "report", "sum"), shop.enqueue_paused(1, "mail", "letter")
    shop.fill_disk()
    shop.resume("report")
    until(lambda: len(shop.names("worked")) > 100)
    time.sleep(3 * LEASE_S)

    shop.resume("mail")
    shop.assert_done_at_once(letter)
    assert shop.node.http("GET", "/v1/tasks/report").json()["jobs"]["done"] == 0
    assert shop.names("began").count("sum") <= 220

    shop.free_disk()
    for job in reports:
        shop.assert_done_at_once(job)
        assert shop.site.status(job)["result"] == "sum"
    assert shop.names("began").count("sum") == 400


@pytest.mark.parametrize("style", ["python"])
def test_a_full_disk_refuses_only_the_items_that_have_a_result(shop):
    def work(**body) -> dict:
        return shop.node.http("POST", "/v1/work", body, headers={"X-Narad-Client": "test host:1"}).json()

    shop.site.create_topic("report")
    shop.site.enqueue_many(3, "report", "sum")
    leased = []
    while len(leased) < 3:
        leased += work(receive={"topics": ["report"], "max": 3})["messages"]
    shop.fill_disk()

    actions = [{"action": "ack"}, {"action": "ack", "result": 1}, {"action": "dead", "reason": "no"}]
    settle = [
        {"topic": "report", "receipt_handle": message["receipt_handle"], **action}
        for message, action in zip(leased, actions, strict=True)
    ]
    assert [it["status"] for it in work(settle=settle)["results"]] == [204, 503, 204]


@both_languages
def test_a_job_whose_progress_is_not_saved_keeps_its_slot(shop):
    shop.serve("--concurrency=1", lease_s=30)
    [job], [mail] = shop.enqueue_paused(1, "export", "table"), shop.enqueue_paused(1, "mail", "letter")
    shop.hold("table.inside")
    shop.fill_disk()
    shop.resume("export")
    shop.wait_for("began", "table")
    shop.resume("mail")
    time.sleep(REPORTED_S)
    assert shop.names("began") == ["table"]

    shop.finish("table")
    shop.assert_done_at_once(job)
    shop.assert_done_at_once(mail)


def test_a_worker_with_too_many_tasks_does_not_start(site):
    worker = site.launch(program="outages", MORE_TASKS="4994")
    assert worker.process.wait(60) != 0
    assert "the worker has 5001 tasks" in worker.log()
    assert site.node.http("GET", "/v1/topics").json()["topics"] == []

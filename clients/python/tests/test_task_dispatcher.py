"""The decisions of a dispatcher, with a clock that the test sets and without a broker."""

import itertools

import pytest

from mortarmq._command.arguments import Arguments
from mortarmq._command.pool import Pool
from mortarmq.tasks._worker.local import LocalDispatcher
from mortarmq.tasks._worker.protocol import (
    ACK,
    STOPPED,
    Finished,
    Heartbeat,
    Interrupting,
    Resume,
    Resuming,
    Settlement,
    Start,
    Started,
    TaskInfo,
    Waiting,
)

TASKS = [TaskInfo("plain", None, False), TaskInfo("timed", 2, False), TaskInfo("async", 2, True)]
GRACE = 10


class Driver:
    """Plays the broker, the runners and the supervisor. An attempt is named by the id of its job."""

    def __init__(self, dispatcher):
        self.dispatcher = dispatcher
        self.dispatcher.tasks = {task.name: task for task in TASKS}
        self.now = 0.0
        self.commands = []
        self.attempts = {}

    def start_runners(self):
        if isinstance(self.dispatcher, Pool):
            self.dispatcher.add_replacements()
        for runner in self.dispatcher.runners:
            if runner.send is None:
                runner.send = self.commands.append
                if isinstance(self.dispatcher, Pool):
                    self.dispatcher.begin_serving(runner, self.now)
        return self.dispatcher.runners[-1]

    def receive(self, topic, *ids, starts=True, **fields):
        messages = [{"id": it, "topic": topic, "lease_ms": 3_600_000, "attempt": 1} | fields for it in ids]
        self.dispatcher.accept(self.dispatcher.begin_receive(self.now), messages, self.now)
        self.attempts |= {attempt.id: attempt for attempt in self.dispatcher.leases.held}
        for name in ids if starts else ():
            if self.attempts[name].runner and self.attempts[name].runner.send:
                self.start(name)

    def start(self, name):
        attempt = self.attempts[name]
        self.dispatcher.handle(attempt.runner, Started([attempt.number]), self.now)

    def report(self, event, name, *more):
        attempt = self.attempts[name]
        self.dispatcher.handle(attempt.runner, event(attempt.number, *more), self.now)

    def advance(self, seconds, *, is_blocked=False, loop_holder=None):
        for step in range(1, int(seconds * 4) + 1):
            self.now += 0.25
            loop = (step / 4, self.attempts[loop_holder].number) if loop_holder else (0, None)
            for runner in () if is_blocked else self.dispatcher.runners:
                self.dispatcher.handle(runner, Heartbeat(*loop), self.now)
            self.dispatcher.tick(self.now)

    def settled(self):
        leases = self.dispatcher.leases
        batch = leases.take(leases.settlements)
        for attempt in batch:
            leases.record_settlement(attempt, {"status": 204}, self.now)
        return {attempt.id: attempt.settlement.action for attempt in batch}


@pytest.fixture
def pool():
    driver = Driver(Pool(Arguments("app", None, 3, 1, GRACE, None, None, None)))
    driver.start_runners()
    return driver


def test_receives_never_ask_for_more_than_the_free_slots(pool):
    pool.receive("plain", "a")
    receive = pool.dispatcher.begin_receive(pool.now)
    assert (receive.max, receive.running, pool.dispatcher.begin_receive(pool.now)) == (2, {"plain": 1}, None)


def test_resuming_job_gets_a_slot_before_a_new_one(pool):
    pool.receive("plain", "parent", "b", "c")
    pool.report(Waiting, "parent")
    pool.receive("plain", "child")
    pool.report(Resuming, "parent")
    assert isinstance(pool.commands[-1], Start)

    pool.report(Finished, "child", ACK)
    assert (type(pool.commands[-1]), pool.commands[-1].number) == (Resume, pool.attempts["parent"].number)
    assert pool.dispatcher.begin_receive(pool.now) is None


@pytest.mark.parametrize(("poll_wait", "settled"), [(None, {}), (1, {"new": "release"})], ids=["settlement", "poll"])
def test_resuming_job_takes_a_slot_only_from_a_receive_that_waits(pool, poll_wait, settled):
    pool.receive("plain", "parent", "b", "c")
    pool.report(Waiting, "parent")
    receive = pool.dispatcher.begin_receive(pool.now, poll_wait)
    pool.report(Resuming, "parent")
    pool.dispatcher.accept(receive, [{"id": "new", "topic": "plain", "lease_ms": 1000}], pool.now)
    assert (pool.settled(), pool.attempts["parent"].has_slot) == (settled, bool(settled))


def test_job_that_has_not_started_in_time_is_released(pool):
    pool.receive("plain", "late", starts=False)
    pool.advance(1.25, is_blocked=True)
    pool.start("late")
    assert (pool.settled(), pool.dispatcher.begin_receive(pool.now)) == ({"late": "release"}, None)


def test_crash_charges_a_job_only_when_it_has_run_alone(pool):
    pool.receive("plain", "a", "b")
    pool.dispatcher.remove(pool.attempts["a"].runner, "was killed by SIGSEGV")
    assert pool.settled() == {"a": "release", "b": "release"}

    pool.start_runners()
    pool.receive("plain", "a", "b")
    isolated = pool.start_runners()
    assert (isolated.is_isolated, pool.attempts["a"].runner, pool.attempts["b"].runner) == (True, isolated, None)

    pool.start("a")
    pool.dispatcher.remove(isolated, "was killed by SIGSEGV")
    assert pool.settled() == {"a": "nack"}
    assert "SIGSEGV" in pool.attempts["a"].settlement.reason


def test_stuck_job_is_killed_after_its_neighbors(pool):
    pool.receive("timed", "stuck")
    pool.receive("plain", "quick", "slow")
    runner = pool.attempts["stuck"].runner
    pool.advance(3)
    pool.report(Finished, "quick", ACK)
    assert (runner.is_retired, pool.dispatcher.must_kill(runner, pool.now)) == (True, False)

    pool.advance(GRACE)
    assert pool.dispatcher.must_kill(runner, pool.now)
    pool.dispatcher.remove(runner, None)
    assert pool.settled() == {"quick": "ack", "stuck": "nack", "slow": "release"}


@pytest.mark.parametrize("seconds", [2.5, 5], ids=["at once", "late"])
def test_neighbor_of_a_job_that_has_stopped_runs_to_its_end(pool, seconds):
    pool.receive("timed", "slow")
    pool.receive("plain", "long")
    runner = pool.attempts["slow"].runner
    pool.advance(seconds)
    pool.dispatcher.handle(runner, Interrupting(), pool.now)
    pool.report(Finished, "slow", STOPPED)

    pool.advance(2 * GRACE)
    assert (runner.is_retired, pool.dispatcher.must_kill(runner, pool.now)) == (True, False)


def test_failure_during_a_stop_costs_no_attempt(pool):
    pool.receive("plain", "failed", "delayed", "rejected")
    pool.dispatcher.stop(pool.now)
    pool.report(Finished, "failed", Settlement("nack", "error"))
    pool.report(Finished, "delayed", Settlement("nack", "Retry", 60_000))
    pool.report(Finished, "rejected", Settlement("dead", "Reject"))
    assert pool.settled() == {"failed": "release", "delayed": "postpone", "rejected": "dead"}


def test_timeout_in_a_blocked_process_charges_no_neighbor(pool):
    pool.receive("timed", "a", "b")
    pool.advance(2.5, is_blocked=True)
    for name in "ab":
        pool.report(Finished, name, STOPPED)
    assert pool.settled() == {"a": "release", "b": "release"}


def test_blocked_loop_charges_only_its_holder(pool):
    pool.receive("async", "holder", "neighbor")
    pool.advance(2.5, loop_holder="holder")
    assert pool.dispatcher.begin_receive(pool.now).topics == ["plain", "timed"]

    for name in ("holder", "neighbor"):
        pool.report(Finished, name, STOPPED)
    assert pool.settled() == {"holder": "nack", "neighbor": "release"}


def test_hung_loop_does_not_keep_its_jobs_forever(pool):
    pool.dispatcher.tasks["async"] = TaskInfo("async", None, True)
    pool.receive("async", "holder", "a", "b")
    runner = pool.attempts["holder"].runner
    for attempt in pool.attempts.values():
        attempt.lease = 1

    pool.advance(5.25 + GRACE, loop_holder="holder")
    assert pool.dispatcher.must_kill(runner, pool.now)
    pool.dispatcher.remove(runner, None)
    assert set(pool.settled().values()) == {"release"}

    pool.start_runners()
    pool.receive("async", "holder", "a")
    pool.start_runners()
    pool.start("holder")
    assert pool.attempts["a"].runner is None

    pool.advance(10.25, loop_holder="holder")
    assert pool.attempts["a"].runner.is_isolated


def test_waiting_jobs_keep_a_bounded_number_of_processes():
    pool = Driver(Pool(Arguments("app", None, 1, 1, GRACE, 1, None, None)))
    for number in range(8):
        pool.start_runners()
        pool.receive("plain", str(number))
        pool.report(Waiting, str(number))

    pool.start_runners()
    assert pool.dispatcher.begin_receive(pool.now).topics == ["timed", "async"]


def test_suspect_runs_alone_in_one_process():
    local = Driver(LocalDispatcher(3, GRACE))
    local.start_runners()
    local.receive("plain", "other")
    local.receive("plain", "suspect", "second", isolated=True)
    local.report(Finished, "other", ACK)
    assert (local.attempts["suspect"].runner, local.dispatcher.begin_receive(local.now)) == (None, None)

    assert local.settled() == {"second": "release", "other": "ack"}
    local.advance(0.25)
    assert (local.attempts["suspect"].has_slot, local.dispatcher.begin_receive(local.now)) == (True, None)


def test_failing_task_is_settled_apart_from_the_others(pool):
    leases = pool.dispatcher.leases
    pool.receive("plain", "a", "b")
    pool.receive("timed", "other")
    pool.report(Finished, "a", ACK)
    (first,) = leases.take(leases.settlements)
    for name in ("b", "other"):
        pool.report(Finished, name, ACK)

    leases.record_settlement(first, {"status": 503}, 0)
    assert ({attempt.id for attempt in leases.retries}, pool.settled()) == ({"a", "b"}, {"other": "ack"})


def test_invalid_settlement_is_repeated_in_a_plainer_form(pool):
    leases = pool.dispatcher.leases
    pool.receive("plain", "a")
    pool.report(Finished, "a", Settlement("ack", result="1"))

    sent = []
    for attempt in itertools.chain.from_iterable(iter(lambda: leases.take(leases.settlements), [])):
        sent.append(attempt.settlement)
        leases.record_settlement(attempt, {"status": 400}, 0)
    assert sent == [Settlement("ack", result="1"), Settlement("ack", "the broker or a proxy has refused it"), ACK]
    assert not leases.held


def test_pause_holds_back_its_task_until_the_broker_has_it(pool):
    dispatcher = pool.dispatcher
    pool.receive("plain", "throttled")
    poll = dispatcher.begin_receive(0, poll_wait=1)
    pool.report(Finished, "throttled", tuple(Settlement("postpone", delay_ms=5000, pauses_task=True)))

    during = dispatcher.begin_receive(0)
    assert during.topics == ["timed", "async"]
    dispatcher.accept(during, [], pool.now)
    assert pool.settled() == {"throttled": "postpone"}

    dispatcher.accept(poll, [{"id": "early", "topic": "plain", "lease_ms": 30_000, "attempt": 1}], pool.now)
    assert pool.settled() == {"early": "release"}
    assert "plain" in dispatcher.begin_receive(0).topics

"""The broker follows the code: a seed deploys, rolls back and restarts three versions of an app, beside a second app.

`DEPLOY_SEEDS=7` or `DEPLOY_SEEDS=100..200` chooses the seeds of the long run.
"""

import json
import random
import time
from itertools import pairwise

import pytest

from harness import until

from .sites import seeds_in

TICK_MS = 2000
YEARLY = {"cron": "0 0 1 1 *", "cron_arguments": {"does": "work"}}
SETTINGS = ("max_attempts", "max_leases", "rate_limit")
STYLES = ["beside", "beside", "rolling", "rolling", "recreate", "restart"]
"""The old workers stay, end after the new one starts, or end before it. A restart replaces one with its own version."""
STOP_TIMEOUT_S = 20
"""Above the interval of heartbeats, and below the silence after which the broker takes a worker for dead."""
KILL_TIMEOUT_S = 60


def tick(version, **options):
    """All versions have this schedule, each with arguments of its own."""
    return {"cron": "*/2 * * * * *", "cron_arguments": {"does": "work", "variant": version}, **options}


# Each version has a task of its own, so that the test sees when the broker has taken the version for dead.
VERSIONS = {
    1: {"tick": tick(1, max_attempts=11, max_leases=5), "mail": {**YEARLY, "max_leases": 1}, "only1": YEARLY},
    2: {"tick": tick(2, max_attempts=12, rate_limit=50), "mail": {"on_dead": True}, "only2": {"rate_limit": 2}},
    3: {"tick": tick(3, on_dead=True), "mail": {**YEARLY, "cron": "0 0 2 2 *", "max_attempts": 3}, "only3": YEARLY},
}
OTHER_APP = {"tick": {**YEARLY, "max_attempts": 7}, "mail": {"max_leases": 9, "on_dead": True}, "invoice": YEARLY}


def start_app(site, name, tasks, *flags):
    return site.start(*flags, program="versions", APP=json.dumps({"name": name, "tasks": tasks}))


def state_of(site, app):
    """What the broker has for an app, in the form of `VERSIONS`. A task without options is left out."""
    state = {}
    for topic in (it["name"] for it in site.node.http("GET", "/v1/topics").json()["topics"]):
        if not topic.startswith(f"{app}."):
            continue

        view = site.node.http("GET", f"/v1/topics/{topic}").json()
        options = {name: view["settings"][name] for name in SETTINGS if view["sources"][name] != "preset"}
        for schedule in site.node.http("GET", f"/v1/topics/{topic}/schedules").json()["schedules"]:
            options |= {"cron": schedule["cron"], "cron_arguments": schedule["message"]["payload"]}
        paths = site.node.http("GET", "/v1/balance").json()["paths"]
        if any((it["topic"], it["group"]) == (f"$dlq.{topic}", "on_dead") for it in paths):
            options["on_dead"] = True

        if options:
            state[topic.removeprefix(f"{app}.")] = options
    return state


def schedules_of(site, app):
    """With the time of their last change, which shows a schedule that was deleted and set again."""
    schedules = site.node.http("GET", "/v1/schedules").json()["schedules"]
    return [it for it in schedules if it["topic"].startswith(f"{app}.")]


class Fleet:
    """The workers of the app `shop`."""

    def __init__(self, site):
        self.site = site
        self.workers = {}
        """The workers of each live version. The newest version is last."""
        self._timeout_s = STOP_TIMEOUT_S

    def start(self, version, *flags):
        worker = start_app(self.site, "shop", VERSIONS[version], *flags)
        self.workers.setdefault(version, []).append(worker)

    def all(self):
        return [worker for workers in self.workers.values() for worker in workers]

    def end(self, workers, *, kills):
        for worker in workers:
            if kills:
                worker.destroy()
                self._timeout_s = KILL_TIMEOUT_S
            else:
                assert worker.stop() == 0

        survivors = {version: [it for it in own if it not in workers] for version, own in self.workers.items()}
        self.workers = {version: own for version, own in survivors.items() if own}

    def declared(self):
        """Each option comes from the newest version that has it."""
        state = {}
        for version in self.workers:
            for task, options in VERSIONS[version].items():
                state[task] = state.get(task, {}) | options
        return state

    def wait_until_followed(self):
        deadline = time.monotonic() + self._timeout_s
        while (state := state_of(self.site, "shop")) != self.declared() and time.monotonic() < deadline:
            time.sleep(0.2)
        assert state == self.declared()


def take_step(fleet, rng, style, *, is_long):
    """Restarts a worker, or else deploys or rolls back to a version other than the newest."""
    kills = is_long and style != "beside" and rng.random() < 0.5
    if style == "restart":
        version = rng.choice(list(fleet.workers))
        old = fleet.workers[version][:1]
    else:
        version = rng.choice([it for it in VERSIONS if it != list(fleet.workers)[-1]])
        old = fleet.all()
    print(f"{list(fleet.workers)}: {style} {version}{', with kill -9' if kills else ''}")

    if style == "recreate":
        before = fleet.declared() if len(fleet.workers) == 1 else None
        fleet.end(old, kills=kills)
        assert before is None or state_of(fleet.site, "shop") == before, "a stopped fleet must remove nothing"
    fleet.start(version)

    if style == "rolling":
        fleet.wait_until_followed()
    if style in ("rolling", "restart"):
        fleet.end(old, kills=kills)
    # A second replica causes the removals at once. The long run waits for the next heartbeat instead.
    if style == "rolling" and not is_long:
        fleet.start(version)
    fleet.wait_until_followed()


def assert_no_tick_is_missed(site, since_ms):
    end_ms = time.time() * 1000
    until(lambda: site.node.http("GET", "/v1/topics/shop.tick/schedules/task").json()["next_at_ms"] > end_ms)
    until(lambda: site.group("shop.tick")["depth"] == 0, timeout_s=60)

    headers = [header for message in site.messages("shop.tick") for header in message["headers"]]
    times = sorted(int(it["value"]) for it in headers if it["name"] == "mortarmq-scheduled-at")
    assert times[0] <= since_ms + TICK_MS
    assert times[-1] > end_ms - TICK_MS
    assert {later - earlier for earlier, later in pairwise(times)} == {TICK_MS}
    assert site.node.balance("shop.tick").keys() <= {"produced", "delivered", "depth"}


def run_steps(site, seed, *, is_long):
    rng = random.Random(seed)
    styles = STYLES * (2 if is_long else 1)
    rng.shuffle(styles)

    other = start_app(site, "billing", OTHER_APP)
    other_schedules = schedules_of(site, "billing")

    fleet = Fleet(site)
    fleet.start(rng.choice(list(VERSIONS)))
    since_ms = time.time() * 1000
    fleet.wait_until_followed()

    for step, style in enumerate(styles):
        # From here on, no worker of the other app would repair any damage.
        if step == len(styles) // 3:
            assert other.stop() == 0
        take_step(fleet, rng, style, is_long=is_long)
        assert (state_of(site, "billing"), schedules_of(site, "billing")) == (OTHER_APP, other_schedules)

    assert_no_tick_is_missed(site, since_ms)


def test_broker_follows_graceful_deploys(site):
    run_steps(site, 7, is_long=False)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", seeds_in("DEPLOY_SEEDS") or [101])
def test_broker_follows_deploys_with_kills(site, seed):
    run_steps(site, seed, is_long=True)


@pytest.mark.long
@pytest.mark.parametrize("does", ["hold", "freeze"])
def test_busy_worker_stays_live(site, does):
    fleet = Fleet(site)
    fleet.start(1, "--concurrency=1")
    job = site.wait_for_start(site.enqueue("shop.only1", does)).job
    fleet.start(2)

    # Once the broker has given up on a worker that fell silent later, it would have given up on the busy one too.
    fleet.start(3)
    fleet.end(fleet.workers[3], kills=True)
    fleet.wait_until_followed()
    assert [lease.outcome for lease in site.leases(job)] == ["live"]

"""What a seed draws: the worker's flags, the jobs and the events. Times are seconds from the start of the search."""

import random
from dataclasses import dataclass, field

from .sites import MEMORY_LIMIT

LEASE_S = 3
GRACE_S = 2
UNTIMED = ["plain", "plain_async"]
TIMED = ["timed", "timed_async", "limited"]
BRIEF = ["brief", "brief_async"]
"""Only these have enough attempts to be leased ahead."""

WELL_BEHAVED = {"work", "hold", "wait", "block", "leak"}
"""These return. `block` keeps its whole process from running for a while, and `wait` awaits another job's result."""
ENDLESS = {"overrun", "hang", "freeze"}
"""`overrun` stops when it is told to, `hang` ignores that, and `freeze` blocks for good."""
FAILING = {"raise", "exit", "crash"}
# The only other behavior is `trap`, which returns, and leaves a timer that ends its process.

_LENGTH_S = 4
_BURST_SIZE = 80


@dataclass
class Job:
    at: float
    task: str
    does: str
    ms: int = 0
    variant: int = 0
    cancel_after: float | None = None
    """Counts from the start of its first run."""

    def __str__(self) -> str:
        return f"{self.task}({self.does}, ms={self.ms}, variant={self.variant})"


@dataclass
class Event:
    at: float
    kind: str
    seconds: float
    """The length of an outage."""


@dataclass
class Plan:
    processes: int
    concurrency: int
    max_jobs: int | None
    max_memory: str | None
    jobs: list[Job]
    events: list[Event]
    bursts: list[list[Job]] = field(default_factory=list)
    """The jobs of each are enqueued together, so that the worker leases them ahead."""

    @property
    def slots(self) -> int:
        return self.processes * self.concurrency

    def flags(self) -> list[str]:
        names = ("processes", "concurrency", "max_jobs", "max_memory")
        return [f"--{name.replace('_', '-')}={getattr(self, name)}" for name in names if getattr(self, name)]


def draw(seed: int) -> Plan:
    rng = random.Random(seed)
    processes, concurrency = rng.choice([(1, 2), (1, 4), (1, 8), (2, 1), (2, 2), (2, 4), (3, 1), (3, 2)])
    max_jobs = rng.choice([None, None, None, 3, 10])
    max_memory = rng.choice([None, None, MEMORY_LIMIT])

    jobs = _good_jobs(rng, processes * concurrency) + _bad_jobs(rng)
    if max_memory:
        jobs += [Job(_time(rng), rng.choice(UNTIMED), "leak", ms=rng.choice([0, 300])) for _ in range(2)]

    kinds = ["sigterm", "sigterm to the group", "kill child", "kill parent", "broker outage", "proxy 404", "proxy 502"]
    lengths = [0.3, 1.5, LEASE_S + 0.5]
    events = [Event(_time(rng), kind, rng.choice(lengths)) for kind in rng.choices(kinds, k=rng.randint(0, 3))]
    # Each few jobs would cost a new process.
    bursts = [] if max_jobs else [_burst(rng, at) for at in (_time(rng), *(event.at for event in events[:1]))]
    return Plan(processes, concurrency, max_jobs, max_memory, jobs, events, bursts)


def _burst(rng: random.Random, at: float) -> list[Job]:
    """Very short jobs, with one in their later half that keeps the held ones from starting."""
    task = rng.choice(BRIEF)
    jobs = [Job(at, task, "work") for _ in range(_BURST_SIZE)]
    obstacle = Job(at, task, rng.choice(["work", "block", "wait", "trap"]), ms=rng.choice([20, 500]))
    jobs[rng.randrange(_BURST_SIZE // 2, _BURST_SIZE)] = obstacle
    return jobs


def _good_jobs(rng: random.Random, slots: int) -> list[Job]:
    jobs = [Job(_time(rng), rng.choice(TIMED), "work", ms=rng.choice([0, 100])) for _ in range(8)]
    jobs += [Job(_time(rng), rng.choice(UNTIMED), "work", ms=rng.choice([0, 0, 200, 800])) for _ in range(3 * slots)]
    # These cancels race with the end of their job.
    for job in rng.sample(jobs, 2):
        job.cancel_after = job.ms / 1000 * rng.random()

    if rng.random() < 0.5:
        jobs.append(Job(_time(rng), rng.choice(UNTIMED), "block", ms=rng.choice([500, 1500, LEASE_S * 1000 + 500])))
    if rng.random() < 0.5:
        # They come together, so that they can take every slot before the jobs that they wait for are due.
        at = _time(rng)
        jobs += [Job(at, rng.choice(UNTIMED), "wait", ms=100) for _ in range(rng.choice([1, slots + 1]))]
    return jobs


def _bad_jobs(rng: random.Random) -> list[Job]:
    def job(tasks: list[str], does: str) -> Job:
        return Job(_time(rng) / 2, rng.choice(tasks), does, rng.choice([0, 100]), rng.randrange(30))

    jobs = [job(UNTIMED + TIMED, "raise") for _ in range(rng.randint(1, 4))]
    jobs += [job(UNTIMED + TIMED, does) for does in rng.sample(["exit", "crash", "crash", "trap"], rng.randint(0, 2))]
    jobs += [job(TIMED, does) for does in rng.sample(sorted(ENDLESS), rng.randint(0, 2))]

    if rng.random() < 0.5:
        jobs.append(job(UNTIMED, rng.choice(sorted(ENDLESS))))
        jobs[-1].cancel_after = rng.random()
    return jobs


def _time(rng: random.Random) -> float:
    return round(rng.uniform(0, _LENGTH_S), 2)

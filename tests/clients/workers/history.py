"""Everything that a search has observed, which is all that the rules see. Times are on the monotonic clock."""

from dataclasses import dataclass, field

from .plan import Job, Plan
from .records import Lease, Run


@dataclass
class Fate:
    job: Job
    status: dict = field(default_factory=dict)
    leases: list[Lease] = field(default_factory=list)
    is_canceled: bool = False
    """The broker has confirmed a cancel."""


@dataclass
class Fault:
    """An event that has happened, or a `stall` of the machine."""

    kind: str
    start: float
    end: float
    pid: int | None = None


@dataclass
class History:
    plan: Plan
    start: float
    fates: dict[str, Fate] = field(default_factory=dict)
    runs: list[Run] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    worker_problems: list[str] = field(default_factory=list)
    """What the search has waited for in vain, and exits that it did not ask for."""

    def story(self, job_id: str) -> str:
        """A job's leases and runs, beside the faults and the other runs of its processes."""
        fate = self.fates[job_id]
        own = [run for run in self.runs if run.job == job_id]
        lines = [(it.start, it.end, f"{it.kind} {it.pid or ''}") for it in self.faults]
        lines += [(it.start, it.end, f"lease {it.attempt}: {it.outcome} {it.detail[:150]!r}") for it in fate.leases]

        for run in self.runs:
            job = self.fates[run.job].job
            is_near = any(run.pid == it.pid and run.started <= it.last_seen + 1 for it in own)
            if run in own or (is_near and job.does != "work"):
                subject = "RUN" if run in own else f"neighbor {job}"
                text = f"{subject} {run.name} of worker {run.worker}, attempt {run.attempt}: {', '.join(run.events)}"
                lines.append((run.started, run.last_seen, text))

        rows = [f"  {start - self.start:6.2f} to {end - self.start:6.2f}  {text}" for start, end, text in sorted(lines)]
        return "\n".join([f"{job_id} {fate.job} is {fate.status['state']}", *rows])

"""A directory with the app of one language, and the workers that run it."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from harness import until
from harness.nodes import Node

from .network import Network
from .records import Lease, Records, Run, leases_of

LANGUAGES = ["python", "typescript"]
# These two are as the programs declare them.
MAX_ATTEMPTS = {
    "plain": 3,
    "plain_async": 3,
    "timed": 2,
    "timed_async": 2,
    "limited": 2,
    "brief": 10,
    "brief_async": 10,
}
MAX_LEASES = {"limited": 1}
MEMORY_LIMIT = "180MiB"
"""Above the size of a fresh process, and below that of one that has leaked."""

ENDED = ("done", "dead", "canceled", "dropped")
_OWN_PREFIXES = ("MORTARMQ_", "PYTEST_", "SENTRY_", "npm_")
CLIENTS = Path(os.environ.get("WORKER_CLIENTS") or Path(__file__).parents[3] / "clients").absolute()


def seeds_in(variable: str) -> range:
    """The seeds that an environment variable chooses, as `7` or `100..200`. Empty if it is not set."""
    first, _, end = os.environ.get(variable, "").partition("..")
    return range(int(first), int(end or int(first) + 1)) if first else range(0)


def is_alive(pid: int) -> bool:
    return _directory_of(pid) is not None


def is_stopped(pid: int) -> bool:
    """After a SIGSTOP, the other threads of a process still run until one has handled it."""
    try:
        return all("State:\tT" in file.read_text() for file in Path(f"/proc/{pid}/task").glob("*/status"))
    except OSError:
        return False


def _directory_of(pid: int) -> Path | None:
    """None if the process has ended, even if no parent has collected it."""
    try:
        return Path(f"/proc/{pid}/cwd").readlink()
    except OSError:
        return None


class Worker:
    """One worker command. It leads a process group, as under a shell or a supervisor."""

    def __init__(self, site: Site, command: list[str], variables: dict[str, str]) -> None:
        self.number = len(site.workers)
        self._directory = site.directory.resolve()
        self._log = site.directory / f"worker{self.number}.log"
        with self._log.open("wb") as log:
            options = {"cwd": site.directory, "stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            environment = site.variables | variables | {"WORKER": str(self.number)}
            self.process = subprocess.Popen(command, env=environment, start_new_session=True, **options)

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def wait_until_started(self, processes: int = 1) -> bool:
        """Returns whether it serves, or else has exited."""

        def has_started() -> bool:
            lines = re.findall(r"worker \d+ (?:started|serves) ", self.log())
            return len(lines) >= processes or self.process.poll() is not None

        # Creating 500 topics takes minutes with a debug build on a busy machine.
        until(has_started, timeout_s=600)
        return self.process.poll() is None

    def pids(self) -> list[int]:
        """Its live processes, including the parent. An orphan still has its directory and its environment."""
        found = []
        for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
            with suppress(OSError):
                is_here = _directory_of(pid) == self._directory
                if is_here and b"WORKER=%d" % self.number in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                    found.append(pid)
        return found

    def stop(self) -> int:
        self.process.terminate()
        return self.process.wait(60)

    def destroy(self) -> None:
        self.process.kill()
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process.wait()


class Site:
    """Its programs connect to `url`. The test's own requests go straight to the node.

    `prefix` comes before the command of each worker. `release` is a checkout of a release, whose clients and apps then
    replace the current ones.
    """

    def __init__(
        self,
        language: str,
        directory: Path,
        node: Node | Network,
        url: str,
        prefix: Sequence[str] = (),
        release: Path | None = None,
    ) -> None:
        self.language = language
        self.directory = directory
        self.node = node
        self._prefix = prefix
        self.workers: list[Worker] = []
        self._callers: list[subprocess.Popen[str]] = []

        shutil.copytree(Path(__file__).with_name("programs"), directory)
        if release:
            shutil.copytree(release / "tests/clients/workers/programs", directory, dirs_exist_ok=True)

        clients = release / "clients" if release else CLIENTS
        (directory / "node_modules").mkdir()
        (directory / "node_modules/mortarmq").symlink_to(clients / "typescript")
        self.records = Records(directory / "records")

        inherited = {name: value for name, value in os.environ.items() if not name.startswith(_OWN_PREFIXES)}
        self.variables = inherited | {"MORTARMQ_URL": url, "PYTHONPATH": str(clients / "python/src")}

    def launch(
        self, *flags: object, program: str = "app", grace_s: int = 25, lease_s: int = 30, **variables: str
    ) -> Worker:
        """Starts a worker for an app of the directory `programs`, and does not wait for it."""
        if self.language == "python":
            command = [sys.executable, "-m", "mortarmq", "worker", f"{program}:app", f"--grace={grace_s}"]
        else:
            main = "node_modules/mortarmq/dist/command/main.js"
            command = ["node", main, f"{program}.mjs", f"--grace-ms={grace_s * 1000}"]

        return self.run([*command, *map(str, flags)], variables | {"LEASE_S": str(lease_s)})

    def run(self, command: list[str], variables: dict[str, str]) -> Worker:
        """Starts any command as a worker is started."""
        self.workers.append(Worker(self, [*self._prefix, *command], variables))
        return self.workers[-1]

    def start(self, *flags: object, **options) -> Worker:
        """Starts a worker, and waits until it serves."""
        worker = self.launch(*flags, **options)
        assert worker.wait_until_started(), worker.log()
        return worker

    def start_caller(self, jobs: list[str], url: str, *, client_timeout_s: int) -> subprocess.Popen[str]:
        """Starts a program that awaits the results of all jobs, and returns once it waits."""
        (self.directory / "ids").write_text("\n".join(jobs))
        command = [sys.executable, "caller.py"] if self.language == "python" else ["node", "caller.mjs"]
        variables = self.variables | {"MORTARMQ_URL": url, "CLIENT_TIMEOUT_S": str(client_timeout_s)}

        caller = subprocess.Popen(command, cwd=self.directory, env=variables, stdout=subprocess.PIPE, text=True)
        self._callers.append(caller)
        assert caller.stdout.readline() == "waiting\n"
        return caller

    def start_producer(self, script: list[dict]) -> Worker:
        """Starts a program that enqueues parents with this script and awaits their results, until the gate opens."""
        command = [sys.executable, "producer.py"] if self.language == "python" else ["node", "producer.mjs"]
        return self.run(command, {"SCRIPT": json.dumps(script), "LEASE_S": "30"})

    def create_topic(self, task: str) -> None:
        self.node.http("POST", "/v1/topics", {"name": task, "preset": "jobs"})

    def enqueue(self, task: str, does: str, **arguments: object) -> str:
        return self.enqueue_many(1, task, does, **arguments)[0]

    def enqueue_many(self, count: int, task: str, does: str, *, delay_ms: int = 0, **arguments: object) -> list[str]:
        return self.enqueue_each(task, [{"does": does, **arguments}] * count, delay_ms=delay_ms)

    def enqueue_each(self, task: str, payloads: list[dict], *, delay_ms: int = 0) -> list[str]:
        messages = [{"payload": it} | ({"delay_ms": delay_ms} if delay_ms else {}) for it in payloads]
        response = self.node.http("POST", f"/v1/topics/{task}/produce/batch", {"messages": messages})
        return [it["id"] for it in response.json()["messages"]]

    def status(self, job: str) -> dict:
        return self.node.http("GET", f"/v1/jobs/{job}?group=default").json()

    def group(self, topic: str, name: str = "default") -> dict:
        return self.node.http("GET", f"/v1/topics/{topic}/groups/{name}").json()

    def messages(self, topic: str) -> list[dict]:
        """The first 1,000 messages of each partition, including settled ones."""
        partitions = range(self.node.http("GET", f"/v1/topics/{topic}").json()["partitions"])
        pages = (self.node.http("GET", f"/v1/topics/{topic}/peek?partition={it}&max=1000") for it in partitions)
        return [message for page in pages for message in page.json()["messages"]]

    def wait_for_end(self, job: str) -> dict:
        return until(lambda: (status := self.status(job))["state_name"] in ENDED and status, timeout_s=60)

    def wait_for_start(self, job: str) -> Run:
        return until(lambda: self.records.runs(job), timeout_s=60, interval_s=0.02)[0]

    def leases(self, job: str) -> list[Lease]:
        target = "/v1/topics/{topic}/trace?partition={partition}&sequence={sequence}".format_map(self.status(job))
        return leases_of(self.node.http("GET", target).json()["events"])

    def events(self, job: str) -> list[dict]:
        """The events that are stored now."""
        events: list[dict] = []
        while True:
            after = quote(events[-1]["id"], safe="") if events else ""
            if not (page := self.node.http("GET", f"/v1/jobs/{job}/events?after={after}&wait=0s").json()["events"]):
                return events
            events += page

    def open_gate(self) -> None:
        """Lets the jobs that `hold` return, and an import under HOLD_IMPORT continue."""
        (self.directory / "gate").touch()

    def close(self) -> None:
        for caller in self._callers:
            with caller:
                caller.kill()
        for worker in self.workers:
            worker.destroy()
            lines = [line[:300] for line in worker.log().splitlines() if not line.startswith(" ")]
            print(f"--- the log of worker {worker.number}, without stack traces", *lines[-80:], sep="\n")

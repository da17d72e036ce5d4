"""A PostgreSQL server that a test may crash. `.ci/clients` installs the programs, and names their directory."""

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

from . import until
from .nodes import free_port

PASSWORD = "correct-horse"


class Postgres:
    """Listens on loopback and on a Unix socket, and requires `PASSWORD`. With a primary, it is a standby of that."""

    def __init__(self, directory: Path, primary: Postgres | None = None) -> None:
        self.directory = directory
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None
        # The server refuses to run as root.
        self._user = pwd.getpwnam("nobody").pw_uid if os.geteuid() == 0 else None

        os.chown(directory, self._user or -1, -1)
        if primary:
            options = ["--dbname", primary.url(), "--write-recovery-conf", "--checkpoint=fast"]
            assert self._spawn("pg_basebackup", *options, "--no-sync").wait() == 0, self.log()
            return

        self.write("password", PASSWORD)
        options = ["--username=postgres", "--pwfile=password", "--auth=scram-sha-256", "--encoding=UTF8", "--no-locale"]
        assert self._spawn("initdb", *options, "--no-sync").wait() == 0, self.log()

    def url(self, database: str = "postgres", user: str = "postgres") -> str:
        return f"postgresql://{user}:{PASSWORD}@127.0.0.1:{self.port}/{database}"

    def socket_url(self) -> str:
        return f"postgresql://postgres:{PASSWORD}@/postgres?host={self.directory}&port={self.port}"

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(self.url(), **options)

    def write(self, name: str, text: str) -> Path:
        """Creates a file that only the server can read."""
        file = self.directory / name
        file.write_text(text)
        file.chmod(0o600)
        os.chown(file, self._user or -1, -1)
        return file

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def start(self) -> None:
        until(self._is_ready)

    def kill(self) -> None:
        """Ends the server and its children with SIGKILL."""
        if not self.process:
            return

        # A stopped server starts no further children.
        self.process.send_signal(signal.SIGSTOP)
        for child in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
            with suppress(ProcessLookupError):
                os.kill(int(child), signal.SIGKILL)
        self.process.kill()
        self.process.wait()
        self.process = None

    def stop(self) -> None:
        """Ends the server in a way that frees its shared memory."""
        if self.process:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait()

    def _is_ready(self) -> bool:
        # A new server exits if a child of the killed one has not ended yet.
        if not self.process or self.process.poll() is not None:
            # -F turns off fsync, which a commit does not need to survive SIGKILL.
            addresses = ["-h", "127.0.0.1", "-p", str(self.port), "-k", str(self.directory)]
            self.process = self._spawn("postgres", "-F", *addresses)
        with suppress(psycopg.OperationalError), self.connect():
            return True
        return False

    def _spawn(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        command = [str(Path(os.environ["POSTGRES_BIN"], program)), "-D", "data", *arguments]
        with (self.directory / "log").open("ab") as log:
            return subprocess.Popen(command, cwd=self.directory, user=self._user, stdout=log, stderr=log)


@contextmanager
def running_postgres(primary: Postgres | None = None) -> Iterator[Postgres]:
    """Runs an empty server, or a standby, for the length of a block."""
    with tempfile.TemporaryDirectory() as directory:
        server = Postgres(Path(directory), primary)
        try:
            server.start()
            yield server
        finally:
            server.stop()

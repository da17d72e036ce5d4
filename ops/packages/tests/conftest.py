"""A machine without a compiler, on which the tests install the files of a release. `.ci/check-release` runs them."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from support import FILES, section

# The installers, and what their shell scripts and the documented commands call.
PROGRAMS = ["bash", "cp", "dirname", "gzip", "install", "node", "npm", "pnpm", "sed", "sh", "tar", "uname", "uv"]


class Project:
    """An empty directory, with a `PATH` that has no Rust, no C compiler and no `mortarmq`."""

    def __init__(self, root, registry, stack):
        self.directory = root / "project"
        self._stack = stack
        for name in ("project", "bin", "home"):
            (root / name).mkdir()
        for program in PROGRAMS:
            (root / "bin" / program).symlink_to(shutil.which(program))

        self.variables = {
            "PATH": str(root / "bin"),
            "HOME": str(root / "home"),
            "FILES": str(FILES),
            "PIP_CONFIG_FILE": os.devnull,
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            "PIP_FIND_LINKS": os.environ["THIRD_PARTY_WHEELS"],
            "PIP_INDEX_URL": registry,
            "PIP_ONLY_BINARY": ":all:",
            "UV_DEFAULT_INDEX": registry,
            "UV_FIND_LINKS": os.environ["THIRD_PARTY_WHEELS"],
            "UV_NO_BUILD": "true",
            "npm_config_audit": "false",
            "npm_config_ignore_scripts": "true",
            "npm_config_registry": registry,
            "npm_config_update_notifier": "false",
        }

    def prepare(self, installer):
        if installer in ("npm", "pnpm"):
            (self.directory / "package.json").write_text("{}")
            return

        options = ["--without-pip"] if installer == "uv" else []
        subprocess.run([sys.executable, "-m", "venv", *options, self.directory / ".venv"], check=True)
        # The environment is not active, because its scripts would put `mortarmq` on the `PATH`.
        for program in ("python", "pip"):
            self.add_program(program, f'exec "{self.directory}/.venv/bin/{program}" "$@"')

    def add_program(self, name, script):
        file = self.directory.with_name("bin") / name
        file.write_text(f"#!/bin/sh\n{script}\n")
        file.chmod(0o755)

    def install(self, installer):
        (commands,) = section("docs/install.md", installer)
        self.run(commands)

    def start(self, command, **options):
        options = {"cwd": self.directory, "env": self.variables, "text": True, "stdin": subprocess.DEVNULL, **options}
        process = subprocess.Popen(["bash", "-ec", command], start_new_session=True, **options)
        self._stack.enter_context(process)
        self._stack.callback(kill_group, process)
        return process

    def run(self, command, status=0):
        process = self.start(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output = process.communicate(timeout=300)[0]
        assert process.returncode == status, output
        return output


def kill_group(process):
    # macOS denies a signal to a group that has only zombies.
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def registry():
    """An empty registry. The test fails if an installer asks it for one of our names, which anybody could register."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(404)

        def log_message(self, *arguments):
            requests.append(self.path)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()
    assert not [path for path in requests if "mortarmq" in path]


@pytest.fixture
def project(tmp_path, registry):
    # A bind tells whether the default ports are free, without contacting a broker that is not ours.
    for port in (7188, 7190, 7191):
        socket.create_server(("127.0.0.1", port)).close()

    with ExitStack() as stack:
        yield Project(tmp_path.resolve(), registry, stack)

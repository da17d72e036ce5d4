"""The npm package's command `mortarmq`, and what both packages say where they have no binary."""

import fcntl
import os
import pty
import shutil
import signal
import subprocess
import sys
import termios

import pytest

from support import brokers, wait_until_ready

LAUNCHER = "node_modules/.bin/mortarmq"
SERVE = f"exec {LAUNCHER} serve --data-dir data --disk-reserve-bytes 0"

# Stands in for the binary, and prints each signal. The system merges two pending signals, so it would hide a repeated
# Ctrl-C if the launcher were not held back until the first one has been printed.
SIGNAL_PRINTER = f"""#!{sys.executable}
import signal
signals = {{signal.SIGINT, signal.SIGHUP, signal.SIGTERM}}
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
print("ready", flush=True)
while (received := signal.sigwait(signals)) != signal.SIGTERM:
    print(signal.Signals(received).name, flush=True)
print(*(signal.Signals(pending).name for pending in signal.sigpending()), end="")
"""


@pytest.fixture
def binary(project):
    project.prepare("npm")
    project.install("npm")
    (file,) = project.directory.glob("node_modules/mortarmq-server-*/bin/mortarmq")
    return file


def test_passes_on_signals_and_exit_codes(project, binary):
    assert "unexpected argument" in project.run(f"{LAUNCHER} --no-such-flag", status=2)

    for stop in (signal.SIGTERM, signal.SIGINT):
        node = project.start(SERVE, stdout=subprocess.PIPE)
        wait_until_ready(node)
        assert brokers(project.directory)
        node.send_signal(stop)
        assert node.wait(60) == 0
        assert not brokers(project.directory)

    binary.unlink()
    binary.write_text("#!/bin/sh\nkill -KILL $$\n")
    binary.chmod(0o755)
    project.run(f"exec {LAUNCHER}", status=-signal.SIGKILL)


def test_does_not_repeat_ctrl_c(project, binary):
    binary.write_text(SIGNAL_PRINTER)
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal):
        launcher = project.start(
            f"exec {LAUNCHER}",
            stdin=terminal,
            stdout=subprocess.PIPE,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        )
        wait_until_ready(launcher)
        launcher.send_signal(signal.SIGSTOP)
        os.waitpid(launcher.pid, os.WUNTRACED)
        keys.write(b"\x03")
        assert launcher.stdout.readline() == "SIGINT\n"

        launcher.send_signal(signal.SIGCONT)
        launcher.send_signal(signal.SIGHUP)
        assert launcher.stdout.readline() == "SIGHUP\n"
        launcher.terminate()
        assert launcher.stdout.read() == ""
        assert launcher.wait() == 0


def test_npm_without_a_binary_names_the_remedy(project, binary):
    def message(preload):
        (project.directory / "preload.cjs").write_text(preload)
        (line,) = project.run(f"node --require ./preload.cjs {LAUNCHER} serve", status=1).splitlines()
        return line

    system = "Object.defineProperty(process, 'platform', { value: '%s' });"
    assert "no binary for win32-" in message(system % "win32")
    on_musl = message(system % "linux" + "process.report.getReport = () => ({ header: {} });")
    assert "-musl. Build the broker" in on_musl

    shutil.rmtree(binary.parents[1])
    assert f"of the package {binary.parents[1].name} from" in message("")


def test_pip_without_a_binary_names_the_remedy(project):
    project.prepare("pip")
    project.run('pip download --platform win_amd64 --no-index --find-links "$FILES" mortarmq-server')
    project.run('pip install ./mortarmq_server-*.whl "$FILES"/mortarmq-*.whl')

    (line,) = project.run(".venv/bin/mortarmq serve", status=1).splitlines()
    assert f"no binary for {sys.platform}-" in line
    assert "MORTARMQ_BINARY" in line

    (project.directory / "shop.py").write_text("from mortarmq.tasks import App\napp = App()\napp.task(lambda: None)\n")
    assert project.run("python -m mortarmq worker shop:app --dev", status=1).count(line) == 1

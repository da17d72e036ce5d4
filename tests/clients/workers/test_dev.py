"""`worker --dev`, and the broker's process that it shares with the test brokers. Each test has a network of its own."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from harness import until

from .network import ADMIN_PORT, Network
from .sites import Site, is_alive

BINARY = os.environ["MORTARMQ_BINARY"]
SUFFIXES = {"python": ".py", "typescript": ".mjs"}
OTHER_URL = "http://127.0.0.1:7192"
FAILING_BINARY = 'echo "$0 has failed" >&2; exit 2'


@pytest.fixture
def network():
    with closing(Network()) as network:
        yield network


@pytest.fixture
def site(language, tmp_path, network):
    with closing(Site(language, tmp_path / "site", network, "", prefix=network.prefix)) as site:
        site.variables |= {"MORTARMQ_BINARY": BINARY, "TMPDIR": str(tmp_path)}
        yield site


def brokers_of(*workers):
    found = []
    for pid in (pid for worker in workers for pid in worker.pids()):
        with suppress(OSError):
            if b"\0serve\0" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(pid)
    return found


def write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


def write_script(file, text):
    write(file, f"#!/bin/sh\n{text}\n").chmod(0o755)
    return file


def source(site, name):
    return site.directory / f"{name}{SUFFIXES[site.language]}"


def assert_serves(site):
    assert site.wait_for_end(site.enqueue("plain", "work"))["state_name"] == "done"


def assert_fails(worker, status, text):
    assert worker.process.wait(60) == status
    assert text in worker.log()
    assert "Traceback" not in worker.log()
    assert "    at " not in worker.log()
    until(lambda: not worker.pids())


def test_broker_lasts_from_the_start_until_the_last_job_after_ctrl_c(site, network):
    site.variables |= {"MORTARMQ_URL": "http://localhost:7191/", "MORTARMQ_LISTEN_ADMIN": "127.0.0.1:7290"}
    worker = site.start("--dev", "--processes=2")
    (broker,) = brokers_of(worker)
    assert f"http://127.0.0.1:{ADMIN_PORT}/" in worker.log()
    assert b"<html" in network.http("GET", "/", port=ADMIN_PORT).body

    data = site.directory / ".mortarmq"
    assert sum(file.stat().st_size for file in data.rglob("*")) < 200 << 20, "there is no disk reserve"
    untracked = subprocess.check_output("git init -q && git status --short", shell=True, cwd=site.directory, text=True)
    assert "records" in untracked
    assert ".mortarmq" not in untracked

    job = site.wait_for_start(site.enqueue("plain", "hold")).job
    os.killpg(worker.process.pid, signal.SIGINT)
    until(lambda: "stopping" in worker.log())
    assert site.status(job)["state_name"] == "running"
    assert brokers_of(worker) == [broker]

    site.open_gate()
    assert worker.process.wait(60) == 0
    assert not is_alive(broker)
    site.start("--dev")
    assert [lease.outcome for lease in site.leases(job)] == ["acked"]


def test_change_restarts_gracefully_and_a_syntax_error_waits(site):
    worker = site.start("--dev")
    (broker,) = brokers_of(worker)
    app = source(site, "app")
    code = app.read_text()
    held = site.wait_for_start(site.enqueue("plain", "hold"))

    # A scan reports the first changed file in the alphabet, so any of these would be named.
    write(site.directory / "a-env/pyvenv.cfg", "")
    for directory in [".mortarmq", ".venv", "a-env/lib", "a/node_modules/b"]:
        write(source(site, f"{directory}/ignored"), "")
    app.write_text(f"{code})")
    until(lambda: "stopping" in worker.log())
    assert f"{app.name} has changed" in worker.log()
    assert "ignored" not in worker.log()

    site.open_gate()
    until(lambda: "waiting for a change" in worker.log())
    assert [lease.outcome for lease in site.leases(held.job)] == ["acked"]
    assert worker.log().count("SyntaxError") == 1

    # Python's bytecode cache cannot tell these two versions apart: they have the same size and the same second.
    for number, name in enumerate(["version_a", "version_b"] if site.language == "python" else ["version_a"]):
        write(site.directory / "draft", code.replace('"limited"', f'"{name}"'))
        os.utime(site.directory / "draft", (1000, 1000 + number / 10))
        (site.directory / "draft").replace(app)
        until(lambda name=name: re.search(f"(started|serves) .*{name}", worker.log()))
    assert site.wait_for_end(site.enqueue(name, "work"))["state_name"] == "done"
    assert brokers_of(worker) == [broker]


def test_sigkill_leaves_no_broker_and_keeps_the_jobs(site):
    worker = site.start("--dev", "--task=plain")
    site.create_topic("timed")
    job = site.enqueue("timed", "work")
    site.wait_for_start(site.enqueue("plain", "freeze"))

    worker.process.kill()
    until(lambda: not worker.pids(), timeout_s=10)
    site.start("--dev")
    assert site.wait_for_end(job)["state_name"] == "done"


def test_two_workers_share_a_broker_and_the_other_one_starts_it_again(site):
    # Both brokers wait for each other, so that both workers have found the address free.
    script = f'touch "ready$WORKER"; until [ -e ready0 -a -e ready1 ]; do sleep 0.01; done; exec {BINARY} "$@"'
    site.variables["MORTARMQ_BINARY"] = str(write_script(site.directory / "racing", script))
    workers = [site.launch("--dev"), site.launch("--dev")]
    assert all(worker.wait_until_started() for worker in workers)
    other, owner = sorted(workers, key=brokers_of)
    assert (len(brokers_of(owner)), brokers_of(other)) == (1, [])
    assert f"http://127.0.0.1:{ADMIN_PORT}/" in other.log()
    delayed = site.enqueue("plain", "work", delay_ms=3_600_000)

    assert owner.stop() == 0
    until(lambda: "only if it ran in this directory" in other.log())
    assert f"started a broker with its data in {site.directory}" in other.log()
    assert site.status(delayed)["state_name"] == "delayed"
    assert_serves(site)


@pytest.mark.parametrize("other_language", SUFFIXES)
def test_broker_of_another_directory_is_refused(site, network, tmp_path, other_language):
    site.start("--dev")
    with closing(Site(other_language, tmp_path / "other", network, "", prefix=network.prefix)) as other:
        assert_fails(other.launch("--dev"), 1, "another directory")
        assert not (other.directory / ".mortarmq").exists()
    assert_serves(site)


def test_another_address_is_refused(site):
    assert_fails(site.launch("--dev", MORTARMQ_URL=OTHER_URL), 2, f"MORTARMQ_URL names {OTHER_URL}")
    assert not (site.directory / ".mortarmq").exists()

    app = source(site, "app")
    own_client = f'App(__import__("mortarmq").Client("{OTHER_URL}"))' if app.suffix == ".py" else f'App("{OTHER_URL}")'
    app.write_text(app.read_text().replace("App()", own_client))
    assert_fails(site.launch("--dev"), 2, f"the app's client names {OTHER_URL}")


def test_worker_without_the_flag_starts_no_broker(site):
    worker = site.launch()
    until(lambda: site.records.importers(worker.number))
    assert brokers_of(worker) == []
    assert not (site.directory / ".mortarmq").exists()


@pytest.mark.long
def test_port_of_another_program_is_reported(site, network):
    with network.socket() as squatter:
        squatter.bind(("127.0.0.1", ADMIN_PORT))
        squatter.listen()
        assert_fails(worker := site.launch("--dev"), 1, f"cannot listen on 127.0.0.1:{ADMIN_PORT}")
    assert "--listen-admin" not in worker.log(), "the worker has no such flag"


def install_package(site, root, binary):
    """Puts what the clients read of `mortarmq-server` where they look for it."""
    if site.language == "typescript":
        write(root / "node_modules/mortarmq-server/index.js", f'exports.binaryPath = () => "{binary}";')
        return

    metadata = root / "lib/mortarmq_server-0.5.0.dist-info"
    write(metadata / "METADATA", "Metadata-Version: 2.1\nName: mortarmq-server\nVersion: 0.5.0\n")
    write(metadata / "RECORD", f"{os.path.relpath(binary, metadata.parent)},,\n")
    site.variables["PYTHONPATH"] += f":{metadata.parent}"


def test_binary_comes_from_the_variable_then_the_package_then_the_path(site, tmp_path):
    path, package, variable = (
        write_script(tmp_path / name / "mortarmq", FAILING_BINARY) for name in ("path", "package", "variable")
    )
    (tools := tmp_path / "tools").mkdir()
    for name in ("node", "nsenter"):
        (tools / name).symlink_to(shutil.which(name))

    site.variables |= {"MORTARMQ_BINARY": "", "PATH": str(tools)}
    assert_fails(site.launch("--dev"), 1, "docs/install.md describes, or set MORTARMQ_BINARY")
    assert not (site.directory / ".mortarmq").exists()

    # The output of a binary that fails names the one that was found.
    site.variables["PATH"] += f":{path.parent}"
    assert_fails(site.launch("--dev"), 1, f"{path} has failed")
    install_package(site, site.directory, package)
    assert_fails(site.launch("--dev"), 1, str(package))
    assert_fails(site.launch("--dev", MORTARMQ_BINARY=str(variable)), 1, str(variable))


def start_tester(site, **variables):
    program = source(site, "tester")
    tester = site.run([sys.executable if program.suffix == ".py" else "node", program.name], variables)
    until(lambda: "started" in tester.log() or tester.process.poll() is not None)
    assert len(brokers_of(tester)) == 1, tester.log()
    return tester


def test_test_broker_ends_with_its_process_although_a_child_remains(site):
    tester = start_tester(site)
    tester.process.kill()
    until(lambda: not brokers_of(tester), timeout_s=10)
    assert tester.pids()

"""Publishes to one node at full speed for ten minutes while retention deletes, and prints each minute's figures."""

import os
import statistics
import tempfile
import time
from pathlib import Path

from harness import until
from harness.nodes import Node, request, running

MINUTES = 10
RETENTION_BYTES = 256 << 20


def resident_mib(node: Node) -> float:
    assert node.process
    pages = int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") / 2**20


def published(node: Node) -> float:
    lines = request(node.ports["admin"], "GET", "/metrics").body.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("mortarmq_topic_messages_produced_total"))


def measure_minute(node: Node) -> tuple[float, float]:
    """The publish rate and the median resident memory."""
    before = published(node)
    start = time.monotonic()

    memory = []
    for _ in range(60):
        time.sleep(1)
        memory.append(resident_mib(node))
    return (published(node) - before) / (time.monotonic() - start), statistics.median(memory)


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        node = Node(Path(directory), retention_bytes=RETENTION_BYTES)
        load = ["bench", "--server", node.address("client"), "--phase=publish", f"--seconds={60 * MINUTES + 5}"]

        with running(node), node.start_cli(*load) as bench:
            until(lambda: published(node))
            rates = []
            for minute in range(1, MINUTES + 1):
                rate, mib = measure_minute(node)
                rates.append(rate)
                share = rate / rates[0]
                print(f"minute {minute}: {rate:,.0f} messages/s, {share:.2f} of the first, {mib:.0f} MiB", flush=True)
            assert bench.wait() == 0


if __name__ == "__main__":
    main()

"""Measures what an open console costs producers, on a node with 5,000 topics.

Each round runs the publish phase of `mortarmq bench` once per page, in random order. A blank tab is the baseline.
"""

import json
import random
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from browser import chromium, consume, create, publish
from harness.nodes import Node, running
from harness.rates import print_ratios

TOPICS = 5000
ROUNDS = 20
SECONDS = 4


def add_topic(node: Node, number: int) -> None:
    name = f"topic-{number:04}"
    create(node, name, partitions=4)
    publish(node, name, [{"payload": 1}])
    consume(node, name, lease_ms=43_200_000)


def publish_rate(node: Node) -> float:
    done = node.cli("bench", "--server", node.address("client"), "--phase", "publish", f"--seconds={SECONDS}", "--json")
    assert done.returncode == 0, done.stderr
    return float(json.loads(done.stdout)["per_s"])


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, chromium() as browser:
        node = Node(Path(directory))
        with running(node):
            with ThreadPoolExecutor(32) as pool:
                list(pool.map(lambda number: add_topic(node, number), range(TOPICS)))
            page = browser.new_page()
            urls = {"blank": "about:blank", "overview": node.console, "topics": f"{node.console}#/topics?sort=depth"}
            rates: dict[str, list[float]] = {name: [] for name in urls}
            for _ in range(ROUNDS):
                for name in random.sample(list(urls), len(urls)):
                    page.goto(urls[name])
                    page.wait_for_timeout(1000)
                    rates[name].append(publish_rate(node))
    print_ratios(rates, "blank", digits=3)


if __name__ == "__main__":
    main()

"""Kills a leader in each phase of a large topic's move, and checks that the topic still knows the keys that filled it.

docs/internals/benchmarking.md describes the method.
"""

import argparse
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

from moves import BATCH, HOUR_MS, KEYED_BATCHES, PRODUCERS, WAITING, fill, publish, two_shards, with_keys

from harness import until
from harness.nodes import Node

PHASES = ("copying", "paused", "finishing")
PATIENCE_S = 600


def trickle(address: str, stop: Path) -> int:
    """Publishes one batch per second until `stop` exists. Returns the number of messages."""
    batches = 0

    def goes_on(sent: int) -> bool:
        nonlocal batches
        batches = sent
        return not stop.exists()

    publish(address, "trickle", goes_on, BATCH)
    return batches * BATCH


def shards(node: Node) -> Any:
    """The listing of the shards, or `None` while one has no leader."""
    try:
        view = node.http("GET", "/v1/cluster/shards").json()
    except AssertionError, ConnectionError:
        return None
    return view if all(shard["leader_id"] is not None for shard in view["shards"]) else None


def await_phase(node: Node, move_id: int, phase: str) -> tuple[Any, Any]:
    """Returns the shards and a move once it is in a phase, or has ended. A copy must be half done."""

    def look() -> tuple[Any, Any] | None:
        view = shards(node)
        for move in view["moves"] if view else ():
            is_due = move["phase"] == phase and (phase != "copying" or 2 * move["copied_bytes"] > move["total_bytes"])
            if move["id"] == move_id and (is_due or move["phase"] in ("done", "aborted")):
                return view, move
        return None

    return until(look, PATIENCE_S, 0.1 if phase == "done" else 0.005)


def kill_in_phase(nodes: list[Node], phase: str, side: str) -> bool:
    """Moves the topic, and restarts the leader of one side of the move. Returns whether the phase was seen."""
    node = nodes[0]
    target = 1 - node.http("GET", "/v1/topics/large").json()["shard"]
    move_id = node.http("POST", "/v1/cluster/shards/moves", {"topic": "large", "shard": target}).json()["id"]
    view, move = await_phase(node, move_id, phase)
    if move["phase"] != phase:
        return False

    leader_id = view["shards"][move[side]]["leader_id"]
    (leader,) = (it for it in nodes if it.config.get("node_id", 0) == leader_id)
    leader.kill()
    leader.start()

    _, move = await_phase(node, move_id, "done")
    until(lambda: all(it.is_ready() for it in nodes), PATIENCE_S)
    print(f"killed the leader of shard {move[side]} ({side}) while {phase}: {move['phase']}", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    count = parser.parse_args().nodes

    with two_shards(count, idempotency_window_ms=2 * HOUR_MS) as nodes, ProcessPoolExecutor(PRODUCERS) as pool:
        node = nodes[0]
        address, stop = node.address("http"), node.directory / "stop"
        with_keys(node, pool)

        trickled = pool.submit(trickle, address, stop)
        try:
            for phase in PHASES:
                for side in ("from", "to")[:count]:
                    assert any(kill_in_phase(nodes, phase, side) for _ in range(5)), f"no move was seen {phase}"
        finally:
            stop.touch()

        expected = KEYED_BATCHES * BATCH + WAITING + trickled.result()
        list(pool.map(fill, [address] * PRODUCERS, [f"fill{number}" for number in range(PRODUCERS)]))
        last_seqs = [row["last_seq"] for row in node.http("GET", "/v1/topics/large").json()["partition_stats"]]
        assert sum(last_seqs) == expected, f"{sum(last_seqs):,} messages are stored, not {expected:,}"
        print(f"the first keys were repeated, and exactly {expected:,} messages are stored")


if __name__ == "__main__":
    main()

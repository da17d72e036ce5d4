"""64 concurrent callers of one client publish to three nodes whose leader is killed again and again.

Each program prints one line for each call: its value, and the sequence of its message or the outcome of its error. A
tenth of the values is too large for the topic. The programs stop when their input ends.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Cluster, running
from mortarmq import Client

TYPESCRIPT = Path(__file__).parents[2] / "clients/typescript"
PYTHON = """
import asyncio, itertools, json, sys, threading
from mortarmq import AsyncClient, Client, MortarMQError

topic, numbers, is_over = sys.argv[1], itertools.count(), threading.Event()
values = lambda: (f"{n}" + "x" * 2000 * (n % 10 == 0) for n in numbers)
report = lambda value, answer: sys.stdout.write(json.dumps([value, answer]) + "\\n")

def call(client):
    for value in itertools.takewhile(lambda _: not is_over.wait(0.05), values()):
        try:
            report(value, client.publish(topic, value).sequence)
        except MortarMQError as error:
            report(value, error.outcome)

async def call_async(client):
    for value in itertools.takewhile(lambda _: not is_over.is_set(), values()):
        try:
            report(value, (await client.publish(topic, value)).sequence)
        except MortarMQError as error:
            report(value, error.outcome)
        await asyncio.sleep(0.05)

async def main():
    async with AsyncClient() as client:
        await asyncio.gather(*(call_async(client) for _ in range(64)))

threading.Thread(target=lambda: (sys.stdin.read(), is_over.set())).start()
if topic == "asyncio":
    asyncio.run(main())
else:
    client = Client()
    for _ in range(64):
        threading.Thread(target=call, args=(client,)).start()
"""
JAVASCRIPT = """
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "mortarmq";

const client = new Client();
let [number, isOver] = [0, false];
process.stdin.on("end", () => (isOver = true)).resume();

await Promise.all(Array.from({ length: 64 }, async () => {
  while (!isOver) {
    const value = `${number}${"x".repeat(number++ % 10 ? 0 : 2000)}`;
    const answer = await client.publish(process.argv[1], value).then((it) => it.sequence, (error) => error.outcome);
    console.log(JSON.stringify([value, answer]));
    await sleep(50);
  }
}));
"""
PROGRAMS = {
    "threads": [sys.executable, "-c", PYTHON],
    "asyncio": [sys.executable, "-c", PYTHON],
    "typescript": ["node", "--input-type=module", "--eval", JAVASCRIPT],
}


@pytest.mark.long
def test_p2_p3_concurrent_callers_get_true_answers_through_leader_kills(tmp_path):
    cluster = Cluster(tmp_path)
    urls = ",".join(node.url for node in cluster.nodes)

    with running(*cluster.nodes), Client(urls) as client, ExitStack() as stack:
        processes = []
        for topic, command in PROGRAMS.items():
            client.create_topic(topic, partitions=1, max_message_bytes=1000)
            output = stack.enter_context((tmp_path / topic).open("w"))
            options = {"cwd": TYPESCRIPT, "env": os.environ | {"MORTARMQ_URL": urls}, "stdout": output}
            processes.append(stack.enter_context(subprocess.Popen([*command, topic], stdin=subprocess.PIPE, **options)))
            stack.callback(processes[-1].kill)

        def produced():
            return [client.get_group(topic)["produced"] for topic in PROGRAMS]

        for _ in range(20):
            goals = [count + 200 for count in produced()]
            until(lambda goals=goals: all(count >= goal for count, goal in zip(produced(), goals, strict=True)))
            cluster.fail_over()

        for process in processes:
            process.stdin.close()
        assert [process.wait() for process in processes] == [0] * len(PROGRAMS)

        for topic in PROGRAMS:
            messages = client.peek(topic, limit=10**6)
            stored = {message.text: message.sequence for message in messages}
            answers = dict(map(json.loads, (tmp_path / topic).read_text().splitlines()))
            print(topic, Counter("stored" if isinstance(answer, int) else answer for answer in answers.values()))

            assert len(stored) == len(messages), "a message is stored twice"
            assert stored.keys() <= answers.keys()
            for value, answer in answers.items():
                expected = "refused" if "x" in value else stored.get(value)
                assert answer in (expected, "unknown"), value[:20]

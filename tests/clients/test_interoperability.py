"""The two clients agree on the requests that they send."""

import string
import subprocess
from pathlib import Path

from mortarmq import Client
from mortarmq.testing import Broker

TYPESCRIPT = Path(__file__).parents[2] / "clients/typescript"


def test_a_batch_that_both_clients_send_with_one_idempotency_key_is_stored_once():
    keys = [f"a{character}b" for character in string.punctuation + " \né😀"]
    program = """
        import { Client } from "mortarmq";
        const [url, ...keys] = process.argv.slice(1);
        for (const idempotencyKey of keys) await new Client(url).publishBatch("t", [{ value: 1 }], { idempotencyKey });
    """
    with Broker() as broker, Client(broker.url) as client:
        client.create_topic("t", partitions=1)
        command = ["node", "--input-type=module", "--eval", program, broker.url, *keys]
        subprocess.run(command, cwd=TYPESCRIPT, check=True)
        assert len(client.peek("t")) == len(keys)
        assert [key for key in keys if not client.publish_batch("t", [1], idempotency_key=key)[0].deduplicated] == []

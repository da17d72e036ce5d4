"""Compares the rates of one node with those of a disposable RabbitMQ on the same machine, under the same AMQP load.

The two take turns, each time with a new quorum queue.
"""

import argparse
import os
import uuid
from collections import defaultdict

from amqp_load import Load, connect, encode_publish, measure
from exchanges import new_node

from harness.rates import print_ratios

ROUNDS = 5
SECONDS = 2
LOADS = {"publish, 64x1": Load(64, 1), "publish, 1x512": Load(1, 512), "64x8 to 8 consumers": Load(64, 8, consumers=8)}


def rate(url: str, load: Load) -> float:
    queue = f"benchmark-{uuid.uuid4().hex}"
    with connect(url) as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
        os.sync()
        try:
            return measure(url, load, [encode_publish("", queue)], queue, SECONDS)
        finally:
            channel.queue_delete(queue)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="RabbitMQ's address, such as amqp://guest:guest@127.0.0.1:5672")
    rabbitmq_url = parser.parse_args().url

    with new_node() as node:
        brokers = [("RabbitMQ", rabbitmq_url), ("MortarMQ", node.amqp_url)]
        for name, load in LOADS.items():
            rates = defaultdict(list)
            for _ in range(ROUNDS):
                for broker, url in brokers:
                    rates[broker].append(rate(url, load))
                brokers.reverse()

            print(name)
            print_ratios(rates, "RabbitMQ", digits=1)


if __name__ == "__main__":
    main()

"""Runs the jobs of app.py. Start as many of these processes as you need."""

from pathlib import Path

from mortarmq import Client, Delivery, Reject, Worker

TOPIC = "word-counts"
RESULTS = Path("results")


def result_file(partition: int, sequence: int) -> Path:
    return RESULTS / f"{partition}-{sequence}.txt"


def count_words(message: Delivery) -> None:
    words = message.json()["text"].split()
    if not words:
        raise Reject("the text is empty")

    # A job can run twice. The second run writes the same file, so it does no harm.
    result_file(message.partition, message.sequence).write_text(str(len(words)))


if __name__ == "__main__":
    RESULTS.mkdir(exist_ok=True)
    with Client() as client:
        client.create_topic(TOPIC, exist_ok=True)
        Worker(client, TOPIC, count_words, concurrency=4, handler_timeout=60).run()

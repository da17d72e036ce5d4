"""A queue behaves as its settings say, whichever interface creates it and whichever reads it first.

Every combination has a topic of its own, and all run at once, because the standard backoff takes many seconds. No
setting is read back. The evidence is the deliveries in the broker's trace:

1. The reader fails one message until it is dead or `LAST_ATTEMPT` is reached. That shows the attempts and the backoff.
2. The test holds a message of one key, and publishes a second of that key and then one of another. Once the reader has
   acked the last, it has either received the second or passed it over. That shows the order.
"""

import itertools
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

import pytest

import creators
import readers
from harness import until
from harness.nodes import Node, running

STANDARD = {"order": "key", "max_attempts": 40, "retry_backoff_base_ms": 2000, "retry_backoff_max_ms": 3_600_000}
SIMPLE = {"order": "none", "max_attempts": 0, "retry_backoff_base_ms": 0}
# The shortest pauses of this backoff are longer than the longest of the standard one.
OPERATOR = {"order": "key", "max_attempts": 3, "retry_backoff_base_ms": 5000}

# How to create a topic, and its behavior if nobody sets anything.
CREATORS = {
    "cli": (creators.cli, STANDARD),
    "cli_simple": (partial(creators.cli, flags=("--preset=simple",)), SIMPLE),
    "cli_child": (creators.cli_child, STANDARD),
    "wire": (creators.wire, STANDARD),
    "topology": (creators.topology, STANDARD),
    "topology_simple": (partial(creators.topology, preset="simple"), SIMPLE),
    "http": (creators.http, SIMPLE),
    "http_standard": (partial(creators.http, preset="standard"), STANDARD),
    "http_simple": (partial(creators.http, preset="simple"), SIMPLE),
    "http_no_group": (partial(creators.http, default_group=False), SIMPLE),
    "python": (creators.python, STANDARD),
    "typescript": (creators.typescript, STANDARD),
    "console": (creators.console, STANDARD),
    "sqs": (creators.sqs, SIMPLE),
    "sqs_fifo": (creators.sqs, SIMPLE | {"order": "key"}),
    "amqp": (creators.amqp, SIMPLE),
    "automatic": (creators.dead_letters, STANDARD | {"max_attempts": 0}),
}
READERS = {
    it.__name__: it for it in (readers.cli, readers.http, readers.python, readers.typescript, readers.sqs, readers.amqp)
}
# The operator's defaults, and the topic's settings. Explicit values count although they equal those of a preset.
VARIANTS = {
    "plain": ({}, {}),
    "explicit": ({}, STANDARD),
    "operator": (OPERATOR, {}),
    "overridden": (OPERATOR, SIMPLE),
}
# The sequences of the messages of each topic.
FAILING, FIRST_STOP, HELD, SAME_KEY, LAST_STOP = range(1, 6)


class Case(NamedTuple):
    variant: str
    creator: str
    reader: str

    @property
    def topic(self):
        return {"sqs_fifo": "{}.fifo", "automatic": "$dlq.{}"}.get(self.creator, "{}").format("-".join(self))

    @property
    def is_included(self):
        # This variant only combines two others, so the cheapest readers suffice.
        if self.variant == "overridden" and self.reader not in ("cli", "http"):
            return False
        # Nobody passes settings to a dead-letter topic, and SQS and AMQP cannot name one.
        return self.creator != "automatic" or (self.variant == "plain" and self.reader not in ("sqs", "amqp"))

    @property
    def settings(self):
        """The values that must be in effect."""
        defaults, settings = VARIANTS[self.variant]
        if self.creator == "sqs_fifo":
            # Its group has an order of its own, which a change of the topic leaves alone.
            settings = settings | {"order": "key"}
        # An SQS queue behaves as on AWS, whatever the operator's defaults.
        return CREATORS[self.creator][1] | ({} if self.creator.startswith("sqs") else defaults) | settings


class Behavior(NamedTuple):
    order: str
    attempts: int
    end: str
    backs_off: bool


CASES = [case for case in itertools.starmap(Case, itertools.product(VARIANTS, CREATORS, READERS)) if case.is_included]


def sample():
    """One case for each variant and creator. The readers take turns, so each variant also has each of its readers."""
    groups = [list(group) for _, group in itertools.groupby(CASES, lambda case: (case.variant, case.creator))]
    return [group[index % len(group)] for index, group in enumerate(groups)]


@pytest.mark.parametrize(
    "chosen", [pytest.param(sample(), id="sample"), pytest.param(CASES, id="all", marks=pytest.mark.long)]
)
def test_creators_and_readers(tmp_path, chosen):
    nodes = {variant: Node(tmp_path / variant, amqp=True) for variant in VARIANTS}

    with running(*nodes.values()), ThreadPoolExecutor(len(VARIANTS) * len(READERS)) as pool:
        runs = []
        for variant, node in nodes.items():
            if defaults := VARIANTS[variant][0]:
                node.http("PATCH", "/v1/defaults", defaults)
            for name, reader in READERS.items():
                if cases := [case for case in chosen if (case.variant, case.reader) == (variant, name)]:
                    runs.append(pool.submit(run, node, reader, cases))
        found = {case: outcome for done in runs for case, outcome in done.result().items()}

    wrong = [f"{case.topic}: {found[case]!r}, not {expect(case)}" for case in chosen if found[case] != expect(case)]
    assert not wrong, "\n".join([f"{len(wrong)} of {len(chosen)} cases differ", *wrong])


def run(node, reader, cases):
    """Returns the behavior of each case, or the error with which its creation failed."""
    errors = {}
    for case in cases:
        try:
            CREATORS[case.creator][0](node, case.topic, VARIANTS[case.variant][1])
        except Exception as error:
            errors[case] = error
    topics = [case.topic for case in cases if case not in errors]

    for topic in topics:
        publish(node, topic, "a", "fail")
    with reader(node, topics):
        stop_when_settled(node, topics)

    for topic in topics:
        publish(node, topic, "b", "held")
        until(partial(lease, node, topic))
        publish(node, topic, "b", "same key")
        publish(node, topic, "c", "stop")
    with reader(node, topics):
        await_acks(node, topics, LAST_STOP)

    return {case: errors.get(case) or observe(node, case) for case in cases}


def stop_when_settled(node, topics):
    pending = set(topics)

    def stop_settled():
        for path in node.http("GET", "/v1/balance").json()["paths"]:
            if path["topic"] in pending and path["group"] == "default" and path["depth"] == 0:
                publish(node, path["topic"], "c", "stop")
                pending.remove(path["topic"])
        return not pending

    until(stop_settled, timeout_s=180, interval_s=1)
    await_acks(node, topics, FIRST_STOP)


def await_acks(node, topics, sequence):
    for topic in topics:
        until(partial(events, node, topic, sequence, "acked"), timeout_s=120, interval_s=0.25)


def expect(case):
    settings = case.settings
    limit = settings["max_attempts"] if settings["max_attempts"] < readers.LAST_ATTEMPT else 0
    end = "dead" if limit else "acked"
    return Behavior(settings["order"], limit or readers.LAST_ATTEMPT, end, settings["retry_backoff_base_ms"] > 0)


def observe(node, case):
    order = "none" if events(node, case.topic, SAME_KEY, "leased") else "key"
    leases = events(node, case.topic, FAILING, "leased")
    failures = events(node, case.topic, FAILING, "lease_ended")
    (end,) = events(node, case.topic, FAILING, "acked", "dead")

    # A backoff doubles, and jitter takes off at most half. Load only lengthens pauses: to imitate the standard backoff,
    # it would have to stall five retries in a row, the last for 14 seconds.
    base_ms = case.settings["retry_backoff_base_ms"] or STANDARD["retry_backoff_base_ms"]
    pauses_ms = [retry["time_ms"] - failures[index]["time_ms"] for index, retry in enumerate(leases[1:])]
    backs_off = all(pause_ms >= 0.45 * base_ms * 2**index for index, pause_ms in enumerate(pauses_ms))

    return Behavior(order, len(leases), end["stage"], backs_off)


def publish(node, topic, key, body):
    source = topic.removeprefix("$dlq.")
    node.http("POST", f"/v1/topics/{source}/produce?key={key}", body.encode())
    if source != topic:
        node.http("POST", f"/v1/topics/{source}/ack?settle=dead&receipt_handle={until(partial(lease, node, source))}")


def lease(node, topic):
    response = node.http("GET", f"/v1/topics/{topic}/consume?lease_ms=3600000")
    return response.status == 200 and response.json()["receipt_handle"]


def events(node, topic, sequence, *stages):
    trace = node.http("GET", f"/v1/topics/{topic}/trace?partition=0&sequence={sequence}").json()
    return [event for event in trace["events"] if event["path"] == f"{topic}/default" and event["stage"] in stages]

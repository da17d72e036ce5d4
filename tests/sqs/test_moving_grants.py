"""The rights that each way of moving a message between topics needs, over HTTP and SQS."""

import json

import pytest
from botocore.exceptions import ClientError

from harness.nodes import Node, request, running, token, token_entry
from support.clients import client
from support.keys import SECRET, key
from support.queues import Queue, assert_error, fresh_name

# Each token lacks one right: ownership, `consume` on the source, or `produce` on the target.
GRANTS = {
    "nothing": {"consume": ["from-*"], "produce": ["to-*"]},
    "ownership": {"consume": ["*"], "produce": ["*"]},
    "consume": {"consume": ["to-*"], "produce": ["*"]},
    "produce": {"consume": ["*"], "produce": ["from-*"]},
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    tokens = [token_entry(name, create=["*"], **grants) for name, grants in GRANTS.items()]
    node = Node(tmp_path_factory.mktemp("node"), tokens=[*tokens, token_entry("admin", admin=[])], sqs_secret=SECRET)
    with running(node):
        yield node


class Move:
    """Two queues, as an admin sees them, and a caller that tries to get a message from one into the other."""

    def __init__(self, node, caller):
        self.node = node
        self.caller = caller
        self.sqs = client(node.endpoint, key(caller))
        self.is_denied = False

        admin = client(node.endpoint, key("admin"))
        owner = admin if caller == "ownership" else self.sqs
        self.source = Queue(admin, Queue.create(owner, f"from-{fresh_name()}").name)
        self.target = Queue(admin, Queue.create(owner, f"to-{fresh_name()}").name)

    def post(self, path, **body):
        headers = {"Authorization": f"Bearer {token(self.caller)}", "Content-Type": "application/json"}
        response = request(self.node.ports["http"], "POST", f"/v1/topics{path}", json.dumps(body).encode(), headers)
        self.is_denied = response.status == 403
        assert self.is_denied or response.status < 300, response.body

    def lease(self, queue):
        queue.send()
        return self.node.http("GET", f"/v1/topics/{queue.name}/consume").json()["receipt_handle"]

    def dead_letter(self, queue):
        self.node.http("POST", f"/v1/topics/{queue.name}/ack?settle=dead&receipt_handle={self.lease(queue)}")

    def attach(self):
        self.post(f"/{self.source.name}/children", child=self.target.name)
        self.source.send()

    def create_child(self):
        self.target.delete_queue()
        self.post("", name=self.target.name, parent=self.source.name)
        Queue.create(self.target.sqs, self.target.name)
        self.source.send()

    def transaction(self):
        body = {"receipt_handles": [self.lease(self.source)], "topic": self.target.name, "messages": [{"payload": 1}]}
        self.post(f"/{self.source.name}/transaction", **body)

    def redrive(self):
        self.dead_letter(self.target)
        self.post(f"/{self.target.name}/dlq", action="redrive")

    def set_policy(self):
        Queue(self.sqs, self.source.name).configure(RedrivePolicy=self.target.redrive_policy())
        self.dead_letter(self.source)

    def create_with_policy(self):
        self.source.delete_queue()
        Queue.create(self.sqs, self.source.name, RedrivePolicy=self.target.redrive_policy())
        self.dead_letter(self.source)

    def move_back(self, **options):
        self.target.configure(RedrivePolicy=self.source.redrive_policy())
        self.dead_letter(self.target)
        self.sqs.start_message_move_task(SourceArn=self.source.arn, **options)

    def move_to_destination(self):
        self.move_back(DestinationArn=self.target.arn)


NEEDS = {
    Move.attach: {"ownership", "consume", "produce"},
    Move.create_child: {"ownership", "consume", "produce"},
    Move.transaction: {"consume", "produce"},
    Move.redrive: {"ownership"},
    Move.set_policy: {"ownership", "consume", "produce"},
    Move.create_with_policy: {"consume", "produce"},
    Move.move_back: {"ownership", "consume", "produce"},
    Move.move_to_destination: {"ownership", "consume", "produce"},
}


@pytest.mark.parametrize("lacks", GRANTS)
@pytest.mark.parametrize("operation", NEEDS)
def test_a_move_needs_its_rights(node, operation, lacks):
    move = Move(node, lacks)
    try:
        operation(move)
    except ClientError as error:
        assert_error(error, "AccessDenied")
        move.is_denied = True

    assert move.is_denied == (lacks in NEEDS[operation])
    move.target.await_counts(0 if move.is_denied else 1, 0, 0)

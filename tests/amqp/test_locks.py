"""Only its owner and admins reach the messages of an exclusive queue, on any protocol."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError

from harness import until
from harness.nodes import Node, Response, request, running, token, token_entry
from support import get, ready

pytestmark = pytest.mark.skipif("AMQP_URL" in os.environ, reason="specific to MortarMQ")

SECRET = "salary"
MESSAGE = {"payload": SECRET}
TRANSACTION = {"receipt_handles": ["0:0:1"], "topic": "{other}", "messages": [MESSAGE]}
T = "/v1/topics/{topic}"
LEASE = {"topic": "{topic}", "receipt_handle": "0:0:1"}
JOB_PATHS = ["/v1/jobs/{id}", T + "/jobs/{partition}/{offset}"]
JOB_CHANGES = {"cancel": "", "reschedule": "delay_ms=60000", "retry": "", "purge": ""}

# The routes that read or change a queue's messages, or where they go, each with a query and a body. `{topic}` is the
# queue, `{other}` is a topic of the intruder, and `{name}` is an exchange and a schedule.
GUARDED: dict[str, list[tuple[str, Any]]] = {
    f"GET {T}/consume": [("", None), ("group=new", None), ("partition=0&offset=0", None)],
    f"POST {T}/ack": [("receipt_handle=0:0:1", None), ("extend=0", {"receipt_handles": ["0:0:1"]})],
    f"POST {T}/transaction": [("", TRANSACTION)],
    f"POST {T}/start": [("", {**LEASE, "topic": "{other}", "number": 1, "name": "step", "messages": [MESSAGE]})],
    f"GET {T}/peek": [("", None), ("group=default", None)],
    f"GET {T}/trace": [("partition=0&sequence=1", None)],
    f"GET {T}/groups/{{group}}/keys": [("", None)],
    f"GET {T}/dlq": [("", None)],
    **{f"GET {T}/{path}": [("", None), ("text=a", None)] for path in ("dlq/search", "dlq/count", "jobs/count")},
    f"POST {T}/jobs/{{partition}}/{{offset}}/purge": [("", {})],
    "GET /v1/jobs/count": [("task={topic}", None)],
    f"POST {T}/dlq": [("", {"action": "redrive"}), ("", {"action": "purge"})],
    f"GET {T}/jobs": [("state=running", None), ("state=dead", None), ("order=newest", None)],
    f"GET {T}/jobs/{{partition}}/{{offset}}": [("", None), ("wait=10ms", None)],
    f"POST {T}/jobs/{{partition}}/{{offset}}/retry": [("", {}), ("from_step=step", {})],
    f"GET {T}/jobs/{{partition}}/{{offset}}/saved": [("", None)],
    "GET /v1/jobs/{id}/saved": [("", None), ("name=progress", None)],
    f"GET {T}/jobs/{{partition}}/{{offset}}/progress": [("", None)],
    "GET /v1/jobs/{id}/progress": [("", None)],
    "GET /v1/jobs/{id}/position": [("", None)],
    "GET /v1/jobs/{id}/key": [("", None)],
    **{f"GET {job}/events": [("", None), ("wait=10ms", None)] for job in JOB_PATHS},
    **{f"GET {job}/signals": [("", None), ("name=go", None)] for job in JOB_PATHS},
    **{f"POST {job}/signals/{{name}}": [("", {})] for job in JOB_PATHS},
    "GET /v1/jobs/{id}": [("", None), ("wait=10ms", None)],
    **{f"POST /v1/jobs/{{id}}/{verb}": [(query, {})] for verb, query in JOB_CHANGES.items()},
    **{f"POST /v1/jobs/{verb}": [(query, {"ids": ["{id}"]})] for verb, query in JOB_CHANGES.items()},
    f"POST {T}/jobs/{{partition}}/{{offset}}/cancel": [("", {})],
    f"POST {T}/jobs/{{partition}}/{{offset}}/reschedule": [("", {"delay_ms": 60_000})],
    "GET /v1/tasks/{task}": [("", None)],
    "GET /v1/jobs": [("task={topic}", None)],
    "POST /v1/jobs/status": [("", {"ids": ["{id}"]})],
    "POST /v1/work": [
        ("", {"receive": {"topics": ["{topic}"], "max": 1}}),
        ("", {"settle": [{**LEASE, "action": "ack"}]}),
        ("", {"settle": [{**LEASE, "action": "postpone", "delay_ms": 1, "pause": True}]}),
    ],
    "POST /v1/writes": [
        ("", {"writes": [{**LEASE, "save": {"values": {"page": 1}}}]}),
        ("", {"writes": [{"topic": "{topic}", "transaction": TRANSACTION}]}),
    ],
    "POST /v1/declarations": [
        ("", {"worker": "w", "phase": "start", "tasks": [{"topic": "{topic}", "on_dead": True}]})
    ],
    f"POST {T}/purge": [("", {})],
    f"PATCH {T}": [("", {"dead_letter_exchange": "{name}"}), ("", {"ttl_ms": 1})],
    f"DELETE {T}": [("", None)],
    f"PATCH {T}/sqs": [("", {"dead_letter_queue": "{other}"})],
    f"PUT {T}/groups/{{group}}": [("", {})],
    f"PATCH {T}/groups/{{group}}": [("", {"max_attempts": 1})],
    f"DELETE {T}/groups/{{group}}": [("", None)],
    f"POST {T}/groups/{{group}}/seek": [("", {"to": "latest"}), ("", {"time_ms": 1})],
    f"POST {T}/groups/{{group}}/pause": [("", None)],
    f"POST {T}/groups/{{group}}/resume": [("", None)],
    f"POST {T}/children": [("", {"child": "{other}"})],
    f"PUT {T}/schedules/{{name}}": [("", {"interval_ms": 3_600_000, "message": MESSAGE})],
    **{f"POST {T}/schedules/{{name}}/{verb}": [("", None)] for verb in ("reset", "pause", "resume", "run")},
    f"DELETE {T}/schedules/{{name}}": [("", None)],
    "POST /v1/topics": [("", {"name": "{other}-child", "parent": "{topic}"})],
    "POST /v1/exchanges/{name}/bind": [("", {"topic": "{topic}", "key": "more"})],
    "POST /v1/exchanges/{name}/unbind": [("", {"topic": "{topic}"})],
}

# The routes that show a queue's settings or counters, and must show none of its messages.
DESCRIPTIONS = [
    *(T + path for path in ("", "/schema", "/sqs", "/children", "/groups", "/groups/{group}", "/dlq/progress")),
    *(T + path for path in ("/schedules", "/schedules/{name}", "/groups/{group}/demand", "/bindings")),
    *(f"/v1/{path}" for path in ("topics", "schedules", "summary", "balance", "exchanges/{name}/bindings")),
    *(f"/v1/{path}" for path in ("findings", "tasks", "workers")),
    "/stats",
    "/metrics",
]

# A reply must reach the queue, so anybody with the grant may publish.
PUBLISHES = {
    f"POST {T}/produce": 1,
    f"POST {T}/produce/batch": {"messages": [MESSAGE]},
    "POST /v1/exchanges/{name}/produce": 1,
    "POST /v1/exchanges/{name}/route": {"routing_key": "", "message": MESSAGE},
}

# The routes that only admins may change anything with, or that concern no queue.
UNRELATED_PATHS = ("/v1/cluster/", "/v1/backups", "/v1/users", "/v1/defaults", "/v1/connections")
UNRELATED = [
    *(f"GET {path}" for path in ("/healthz", "/readyz", "/v1/whoami", "/v1/broker")),
    *("GET /v1/exchanges", "POST /v1/exchanges", "GET /v1/exchanges/{name}", "DELETE /v1/exchanges/{name}"),
    # Only a manager of both topics can attach a child, and its owner may stop the copies.
    f"DELETE {T}/children/{{child}}",
]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    users = [token_entry(name, create=["*"], produce=["*"], consume=["*"]) for name in ("owner", "intruder")]
    tokens = [token_entry("admin", admin=[]), *users]
    node = Node(tmp_path_factory.mktemp("locks"), amqp=True, tokens=tokens, sqs_secret="a secret only for tests" * 2)
    with running(node):
        yield node


@pytest.fixture(scope="module")
def url(secured: Node) -> str:
    return f"amqp://owner:{token('owner')}@{secured.address('amqp')}"


@pytest.fixture
def call(secured: Node, name: str) -> Callable[..., Response]:
    """Sends a request as a user, with the placeholders filled in."""

    def call(user: str, route: str, query: str = "", body: Any = None, topic: str = name) -> Response:
        values = {"topic": topic, "task": topic, "name": name, "other": f"{name}-other", "group": "default"}
        text = json.dumps([f"{route}?{query}", body])
        if "{id}" in text:
            trace = call("admin", f"GET {T}/trace", "partition=0&sequence=1", topic=topic)
            values["id"] = trace.json()["message_id"]
        for key, value in (values | {"partition": "0", "offset": "1"}).items():
            text = text.replace(f"{{{key}}}", value)

        target, body = json.loads(text)
        method, path = target.split(" ")
        headers = {
            "Authorization": f"Bearer {token(user)}",
            "Content-Type": "application/json",
            "X-Narad-Client": "test",
        }
        data = None if body is None else json.dumps(body).encode()
        return request(secured.ports["http"], method, path, data, headers)

    return call


@pytest.fixture
def locked(secured: Node, confirming: Any, call: Callable[..., Response], name: str) -> str:
    """An exclusive queue with a dead letter, a ready message, a binding and a schedule."""
    confirming.queue_declare(name, exclusive=True)
    confirming.exchange_declare(name, "fanout")
    confirming.queue_bind(name, name)
    confirming.queue_bind(name, name, SECRET)
    for _ in range(2):
        confirming.basic_publish(name, "", json.dumps(SECRET))

    confirming.basic_reject(get(confirming, name)[0].delivery_tag, requeue=False)
    until(lambda: secured.balance(name).get("dlq"))

    schedule = {"interval_ms": 86_400_000, "message": MESSAGE}
    assert call("owner", f"PUT {T}/schedules/{{name}}", body=schedule).status == 201
    assert call("intruder", "POST /v1/topics", body={"name": "{other}", "partitions": 1}).status == 201
    return name


def test_every_route_is_classified(secured: Node) -> None:
    paths = secured.http("GET", "/v1/openapi.json").json()["paths"]
    routes = [
        f"{verb.upper()} {path}" for path in paths if not path.startswith(UNRELATED_PATHS) for verb in paths[path]
    ]

    assert sorted(routes) == sorted([*GUARDED, *(f"GET {path}" for path in DESCRIPTIONS), *PUBLISHES, *UNRELATED])


@pytest.mark.parametrize("route", GUARDED)
def test_http_refuses_others(call: Callable[..., Response], channel: Any, locked: str, route: str) -> None:
    cases = [(query, body, topic) for query, body in GUARDED[route] for topic in (f"$dlq.{locked}", locked)]
    for case in cases:
        response = call("intruder", route, *case)
        body = response.json()
        [result] = body.get("results") or body.get("errors") or [{"status": response.status, **body}]
        assert result["status"] in (403, 409), (case, response.body)
        assert result["code"] in ("FORBIDDEN", "QUEUE_LOCKED"), case
    assert ready(channel, locked) == 1

    # Some operations still conflict with the connection that holds the lock, with another error.
    for user in ("admin",) if route.endswith(("/sqs", "/children")) else ("owner", "admin"):
        for case in cases:
            response = call(user, route, *case)
            assert response.status != 403, (user, case, response.body)
            assert b"only its owner" not in response.body, (user, case)


def test_owner_and_admin_read_it(call: Callable[..., Response], locked: str) -> None:
    for user in ("owner", "admin"):
        for path in ("peek", "dlq", "schedules", "bindings"):
            assert SECRET.encode() in call(user, f"GET {T}/{path}").body


def test_descriptions_show_no_message(call: Callable[..., Response], locked: str) -> None:
    for path in DESCRIPTIONS:
        response = call("intruder", f"GET {path}")
        assert (response.status, SECRET.encode() in response.body) == (200, False), path


def test_others_may_publish(call: Callable[..., Response], channel: Any, locked: str) -> None:
    for route, body in PUBLISHES.items():
        assert call("intruder", route, body=body).status == 202, route
    assert ready(channel, locked) == 1 + len(PUBLISHES)


@pytest.mark.parametrize(
    "command",
    [
        "sub {} --group default --ack --count 1 --timeout 5s",
        "sub $dlq.{} --group new --ack --count 1 --timeout 5s",
        "peek {}",
        "peek $dlq.{}",
        "dlq peek {}",
        "trace {} 0 1",
        "jobs cancel {} 0 2",
    ],
)
def test_commands_refuse_others(secured: Node, locked: str, command: str) -> None:
    done = secured.cli(*command.format(locked).split(), "--token", token("intruder"))
    assert (done.returncode, done.stdout) == (4, ""), done.stderr
    assert "QUEUE_LOCKED" in done.stderr


def test_owner_consumes_its_dead_letters(secured: Node, locked: str) -> None:
    rows = secured.rows("sub", f"$dlq.{locked}", "--ack", "--group", "new", "--count", "1", "--token", token("owner"))
    assert SECRET in json.dumps(rows)


def test_sqs_refuses_others(secured: Node, locked: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    printed = secured.cli("sqs-key", "intruder", "--config", str(secured.config_file)).stdout
    keys = {key.lower(): value for key, value in (line.split("=") for line in printed.splitlines())}
    assert keys["aws_access_key_id"] == "intruder"
    sqs = boto3.client("sqs", endpoint_url=secured.endpoint, region_name="us-east-1", **keys)

    queue, other = ({"QueueUrl": sqs.get_queue_url(QueueName=it)["QueueUrl"]} for it in (locked, f"{locked}-other"))
    arn = f"arn:aws:sqs:us-east-1:000000000000:{locked}"
    policy = json.dumps({"deadLetterTargetArn": f"{arn}-other", "maxReceiveCount": 1})
    sqs.send_message(**other, MessageBody="for a well-formed handle")
    receipt = {"ReceiptHandle": sqs.receive_message(**other)["Messages"][0]["ReceiptHandle"]}

    for action, arguments, code in [
        (sqs.receive_message, queue, "AccessDenied"),
        (sqs.purge_queue, queue, "AccessDenied"),
        (sqs.delete_queue, queue, "AccessDenied"),
        (sqs.set_queue_attributes, queue | {"Attributes": {"RedrivePolicy": policy}}, "AccessDenied"),
        (sqs.start_message_move_task, {"SourceArn": arn, "DestinationArn": f"{arn}-other"}, "AccessDenied"),
        (sqs.delete_message, queue | receipt, "AccessDenied|ReceiptHandleIsInvalid"),
    ]:
        with pytest.raises(ClientError, match=code):
            action(**arguments)


def test_lock_survives_a_restart(tmp_path: Path, connect: Callable[..., Any]) -> None:
    users = [token_entry(name, create=["*"], consume=["*"]) for name in ("owner", "intruder")]
    node = Node(tmp_path, amqp=True, listen_sqs="off", tokens=[token_entry("admin", admin=[]), *users])
    with running(node):
        connect(f"amqp://owner:{token('owner')}@{node.address('amqp')}").channel().queue_declare("q", exclusive=True)
        # The restart then loads the queue from the backup's checkpoint.
        node.http("POST", "/v1/backups", {})
        node.kill()
        node.start()
        until(node.is_ready)

        assert "QUEUE_LOCKED" in node.cli("peek", "q", "--token", token("intruder")).stderr

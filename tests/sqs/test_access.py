"""Access keys, signatures and grants."""

import json
import signal
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pytest
from botocore import UNSIGNED
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from harness import until
from harness.nodes import Node, request, running, token, token_entry
from support.clients import REGION, Key, client
from support.keys import SECRET, key
from support.queues import INVALID, NO_QUEUE, Queue, arn, assert_error, fresh_name, rejected

GRANTS = ["create", "produce", "consume"]
MISMATCH = "SignatureDoesNotMatch"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Has a token named for each grant, on the queues `q*`, one with all three, and one for other queues."""
    tokens = [token_entry("admin", admin=[]), token_entry("stranger", **dict.fromkeys(GRANTS, ["other*"]))]
    tokens += [token_entry(grant, **{grant: ["q*"]}) for grant in GRANTS]
    tokens += [token_entry("owner", **dict.fromkeys(GRANTS, ["q*"]))]
    node = Node(tmp_path_factory.mktemp("node"), tokens=tokens, sqs_secret=SECRET)
    with running(node):
        yield node


@pytest.fixture(scope="module")
def admin(node):
    return client(node.endpoint, key("admin"))


@pytest.fixture
def queue(admin):
    return Queue.create(admin)


def signing_at(minutes):
    return patch("botocore.auth.get_current_datetime", return_value=datetime.now(UTC) + timedelta(minutes=minutes))


def test_the_command_prints_the_derived_key(node):
    done = node.cli("sqs-key", "produce", "--config", str(node.config_file))
    assert done.returncode == 0, done.stderr
    assert key("produce").secret in done.stdout
    assert node.cli("sqs-key", "unknown", "--config", str(node.config_file)).returncode != 0


@pytest.mark.parametrize("secret", [{}, {"sqs_secret": "s" * 31}], ids=["missing", "short"])
def test_credentials_need_a_secret(tmp_path, secret):
    node = Node(tmp_path, tokens=[token_entry("admin", admin=[])], **secret)
    node.config_file.write_text(json.dumps(node.config))
    done = node.cli("serve", "--config", str(node.config_file))
    assert (done.returncode, "sqs_secret" in done.stderr) == (2, True)


def test_a_key_signs_for_any_region_and_names_the_sender(node, queue, protocol):
    sqs = client(node.endpoint, key("produce"), protocol=protocol, region_name="eu-north-1")
    for minutes in -10, 10:
        with signing_at(minutes):
            Queue(sqs, queue.name).send(f"é +/{minutes}")
    assert [message["Attributes"]["SenderId"] for message in queue.receive()] == ["produce", "produce"]


def test_bad_signatures_store_nothing(node, queue, protocol):
    def send(signer, **config):
        Queue(client(node.endpoint, signer, protocol=protocol, **config), queue.name).send()

    digest = token_entry("admin")["sha256"]
    for secret in "wrong", token("admin"), digest, key("produce").secret:
        with rejected(MISMATCH):
            send(Key("admin", secret))
    for minutes in -16, 16:
        with rejected(MISMATCH), signing_at(minutes):
            send(key("admin"))
    with rejected("InvalidClientTokenId"):
        send(key("unknown"))
    with rejected("MissingAuthenticationToken"):
        send(key("admin"), signature_version=UNSIGNED)
    assert queue.counts() == (0, 0, 0)


@pytest.mark.parametrize("change", [None, "body", "target", "path", "unsigned target", "service"])
def test_a_signature_covers_the_request(node, queue, change):
    path, body = "/a%20b/c", json.dumps({"QueueUrl": queue.url, "MessageBody": "signed"}).encode()
    target = {"X-Amz-Target": "AmazonSQS.SendMessage"}
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Note": "runs  of   blanks"}
    signed = AWSRequest("POST", node.endpoint + path, headers | ({} if change == "unsigned target" else target), body)
    credentials = Credentials(*key("admin"), token="an ignored session token")
    SigV4Auth(credentials, "sns" if change == "service" else "sqs", REGION).add_auth(signed)
    response = request(
        node.ports["sqs"],
        "POST",
        "/" if change == "path" else path,
        body.replace(b"signed", b"forged") if change == "body" else body,
        dict(signed.headers) | ({"X-Amz-Target": "AmazonSQS.DeleteQueue"} if change == "target" else target),
    )
    expected = (403, f"{MISMATCH};Sender", (0, 0, 0)) if change else (200, None, (1, 0, 0))
    assert (response.status, response.headers["x-amzn-query-error"], queue.counts()) == expected
    assert (b"is not supported" in response.body) == (change == "service")


def test_presigned_gets(node, queue):
    def get(age_minutes, expires_s, body="signed"):
        with signing_at(-age_minutes):
            parameters = {"QueueUrl": queue.url, "MessageBody": "signed é~*+"}
            url = sqs.generate_presigned_url("send_message", parameters, expires_s, "GET")
        return request(node.ports["sqs"], "GET", url.removeprefix(node.endpoint).replace("=signed", f"={body}")).status

    sqs, week_s = client(node.endpoint, key("produce"), protocol="query"), 7 * 86400
    assert [get(0, 600), get(24 * 60, week_s)] == [200, 200]
    assert [get(2, 60), get(0, week_s + 1), get(0, 600, "forged")] == [403, 403, 403]
    assert queue.counts() == (2, 0, 0)


@pytest.mark.parametrize("manager", ["admin", "owner"])
def test_each_action_needs_its_grant(node, admin, manager):
    queue = Queue.create(client(node.endpoint, key("owner")))
    source = Queue.create(admin, RedrivePolicy=queue.redrive_policy())
    queue.fill([str(n) for n in range(60)])
    url, handle = {"QueueUrl": queue.url}, {"ReceiptHandle": queue.take()["ReceiptHandle"]}
    move = {"SourceArn": queue.arn, "DestinationArn": source.arn, "MaxNumberOfMessagesPerSecond": 1}
    task = {"TaskHandle": admin.start_message_move_task(**move)["TaskHandle"]}
    change = handle | {"VisibilityTimeout": 600}
    actions = {
        "create_queue": (["create"], {"QueueName": fresh_name()}),
        "get_queue_url": (GRANTS, {"QueueName": queue.name}),
        "get_queue_attributes": (GRANTS, url),
        "list_queue_tags": (GRANTS, url),
        "list_dead_letter_source_queues": (GRANTS, url),
        "list_queues": ([*GRANTS, "stranger"], {}),
        "send_message": (["produce"], url | {"MessageBody": "x"}),
        "send_message_batch": (["produce"], url | {"Entries": [{"Id": "a", "MessageBody": "x"}]}),
        "receive_message": (["consume"], url),
        "change_message_visibility": (["consume"], url | change),
        "change_message_visibility_batch": (["consume"], url | {"Entries": [{"Id": "a"} | change]}),
        "delete_message": (["consume"], url | handle),
        "delete_message_batch": (["consume"], url | {"Entries": [{"Id": "a"} | handle]}),
        "set_queue_attributes": ([], url | {"Attributes": {"DelaySeconds": "1"}}),
        "tag_queue": ([], url | {"Tags": {"a": "b"}}),
        "untag_queue": ([], url | {"TagKeys": ["a"]}),
        "add_permission": ([], url | {"Label": "a", "AWSAccountIds": ["1" * 12], "Actions": ["SendMessage"]}),
        "remove_permission": ([], url | {"Label": "a"}),
        "cancel_message_move_task": ([], task),
        "start_message_move_task": ([], move),
        "list_message_move_tasks": ([], {"SourceArn": queue.arn}),
        "purge_queue": ([], url),
        "delete_queue": ([], url),
    }
    assert actions.keys() == admin.meta.method_to_api_mapping.keys()
    clients = {name: client(node.endpoint, key(name)) for name in ["stranger", *GRANTS, manager]}
    for action, (allowed, parameters) in actions.items():
        for name, sqs in clients.items():
            if name in [*allowed, manager]:
                assert not getattr(sqs, action)(**parameters).get("Failed")
            else:
                with rejected("AccessDenied"):
                    getattr(sqs, action)(**parameters)


def test_a_list_shows_only_granted_queues(node, queue):
    stranger = client(node.endpoint, key("stranger"))
    own = Queue.create(stranger, "other")
    assert stranger.list_queues()["QueueUrls"] == [own.url]
    assert "NextToken" not in stranger.list_queues(MaxResults=1)


def test_a_redrive_policy_needs_produce_on_its_target(node, queue):
    policy = {"deadLetterTargetArn": arn(queue.name), "maxReceiveCount": 1}
    for name, source in ("create", fresh_name()), ("stranger", "other-source"):
        with rejected("AccessDenied"):
            Queue.create(client(node.endpoint, key(name)), source, RedrivePolicy=policy)


def test_the_order_of_checks(node):
    for signer, delay, code in [
        (Key("consume", "wrong"), 901, MISMATCH),
        (key("consume"), 901, INVALID),
        (key("consume"), 0, "AccessDenied"),
        (key("produce"), 0, NO_QUEUE),
    ]:
        with rejected(code):
            Queue(client(node.endpoint, signer), "q-missing").send(DelaySeconds=delay)


def test_replacing_a_token_replaces_its_key(tmp_path):
    def error_of(sqs):
        try:
            sqs.list_queues()
        except ClientError as error:
            return error
        return None

    node = Node(tmp_path, tokens=[token_entry("admin", admin=[])], sqs_secret=SECRET)
    with running(node):
        old, new = client(node.endpoint, key("admin")), client(node.endpoint, key("admin", token("new")))
        assert not error_of(old)
        node.config["tokens"][0]["sha256"] = token_entry("new")["sha256"]
        node.config_file.write_text(json.dumps(node.config))
        node.send_signal(signal.SIGHUP)
        assert_error(until(lambda: error_of(old)), MISMATCH)
        assert not error_of(new)

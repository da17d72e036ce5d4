"""The read-only translation of RabbitMQ's management API. `test_rabbitmq.py` compares it with the original."""

import os
from urllib.parse import quote, urlencode

import pytest

from harness import until
from harness.nodes import Cluster, free_port, request, running, token, token_entry
from support import Consumer, get
from support.management import ManagedNode

pytestmark = pytest.mark.skipif("AMQP_URL" in os.environ, reason="specific to MortarMQ")

TOKENS = [
    token_entry("admin", admin=[]),
    token_entry("monitor", consume=["@shop:orders"]),
    token_entry("stranger", consume=["@elsewhere:*"]),
]
COUNTS = ("messages", "messages_ready", "messages_unacknowledged", "consumers")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = ManagedNode(tmp_path_factory.mktemp("managed"), listen_sqs="off", tokens=TOKENS)
    with running(node):
        yield node


@pytest.fixture(scope="module")
def server(node):
    return f"amqp://admin:{token('admin')}@{node.address('amqp')}"


@pytest.fixture
def url(server, name):
    """Each test has its own vhost."""
    return f"{server}/{name}"


@pytest.fixture
def api(node):
    def api(target, user="admin", status=200, method="GET"):
        response = node.api(method, f"/api/{target}", (user, token(user)))
        assert (response.status, response.headers["Content-Type"]) == (status, "application/json"), response.body
        return response.json()

    return api


def names(rows):
    return [row["name"] for row in rows]


def test_counts(api, confirming, name):
    def counts():
        queue = api(f"queues/{name}/orders")
        return [queue[field] for field in COUNTS]

    confirming.queue_declare("orders")
    assert counts() == [0, 0, 0, 0]

    for _ in range(5):
        confirming.basic_publish("", "orders", b"order")
    confirming.basic_qos(prefetch_count=2)
    consumer = Consumer(confirming, "orders")
    consumer.take(2)
    until(lambda: counts() == [5, 3, 2, 1])

    confirming.basic_cancel(consumer.tag)
    confirming.basic_ack(1)
    confirming.basic_reject(2, requeue=False)
    until(lambda: counts() == [3, 3, 0, 0])
    assert names(api(f"queues/{name}")) == ["orders"], "the dead-letter topic is not a queue"


def test_rates_rise_and_fall(api, confirming, name):
    def rates():
        stats = api(f"queues/{name}/orders")["message_stats"]
        return [stats.get(f"{event}_details", {}).get("rate") for event in ("publish", "deliver_get", "ack")]

    def relay():
        confirming.basic_publish("", "orders", b"order")
        confirming.basic_ack(get(confirming, "orders")[0].delivery_tag)

    confirming.queue_declare("orders")
    assert rates() == [None] * 3, "a rate needs an earlier request"

    until(lambda: relay() or all(rates()))
    until(lambda: rates() == [0] * 3, interval_s=0.5)


def test_deliveries_are_counted_and_totaled(api, confirming, name):
    def counts(target=f"queues/{name}/orders"):
        stats = api(target)["message_stats"]
        return [stats[event] for event in ("publish", "deliver_get", "deliver", "ack")]

    before = counts("overview")
    confirming.queue_declare("orders")
    for _ in range(4):
        confirming.basic_publish("", "orders", b"order")
    tags = [get(confirming, "orders")[0].delivery_tag for _ in range(3)]
    assert counts() == [4, 3, 3, 0]

    confirming.basic_ack(tags[0])
    confirming.basic_reject(tags[1], requeue=False)
    confirming.basic_reject(tags[2])
    confirming.basic_qos()
    assert counts() == [4, 3, 3, 1], "a counter never falls"

    get(confirming, "orders")
    until(lambda: counts() == [4, 4, 4, 1])
    assert counts(f"vhosts/{name}") == [4, 4, 4, 1]
    assert [now - then for now, then in zip(counts("overview"), before, strict=True)] == [4, 4, 4, 1]


def test_a_monitor_finds_the_node_running(api, node):
    (found,) = api("nodes", "monitor")
    overview = api("overview", "monitor")
    assert (found["running"], found["name"]) == (True, overview["node"])
    assert [(it["protocol"], it["port"]) for it in overview["listeners"]] == [("amqp", node.ports["amqp"])]

    assert (api(f"nodes/{found['name']}"), api(f"nodes/{found['name']}/memory")) == (found, {})
    assert api("nodes/absent", status=404)["error"] == "Object Not Found"


@pytest.mark.long
def test_a_stopped_node_is_not_running(tmp_path):
    def running_nodes():
        return [found["running"] for found in request(port, "GET", "/api/nodes").json()]

    cluster, port = Cluster(tmp_path), free_port()
    cluster.nodes[1].config["listen_management"] = f"127.0.0.1:{port}"
    with running(*cluster.nodes):
        until(lambda: running_nodes() == [True] * 3)
        cluster.nodes[2].kill()
        until(lambda: running_nodes() == [True, True, False])


def test_paging_and_filters(api, channel, name):
    def page(**query):
        return api(f"queues/{name}?{urlencode({'page': 1} | query)}")

    queues = ["mail", "orders.1", "orders.2", "orders.3", "reorders"]
    for queue in reversed(queues):
        channel.queue_declare(queue)
    assert names(api(f"queues/{name}")) == queues

    last = page(page=2, page_size=2, name=r"^orders\.\d", use_regex="true")
    assert names(last.pop("items")) == ["orders.3"]
    assert last == {"page": 2, "page_count": 2, "page_size": 2, "item_count": 1, "filtered_count": 3, "total_count": 5}

    assert names(page(name="ORDERS")["items"]) == queues[1:]
    assert page(name="^orders")["items"] == []
    assert api(f"queues/{name}?page=4&page_size=2", status=400)["error"] == "page_out_of_range"


@pytest.mark.parametrize("query", ["page=0", "page=x", "page=1&page_size=501", "page=1&name=%28&use_regex=true"])
def test_bad_queries(api, query):
    assert api(f"queues?{query}", status=400)["reason"]


@pytest.mark.parametrize(
    "pattern",
    [
        *(large * 9 for large in (r"\p{Any}", r"\P{Any}", r"[\s\S]", r"[!-\x{10ffff}]", "[a[^b]]", "[a[:^alpha:]]")),
        "[a" * 9 + r"\S" + "]" * 9,
        r"[\S" + "--a" * 9 + "]",
    ],
)
def test_a_filter_that_is_slow_to_compile_is_refused(api, pattern):
    query = urlencode({"page": 1, "use_regex": "true", "name": pattern})
    assert "large classes" in api(f"queues?{query}", status=400)["reason"]


def test_a_filter_ignores_the_case_of_any_letter(api, channel, name):
    channel.queue_declare("büro-1")
    query = urlencode({"page": 1, "use_regex": "true", "name": r"^\p{L}Ü[\w-]+[^.]$"})
    assert names(api(f"queues/{name}?{query}")["items"]) == ["büro-1"]


@pytest.mark.parametrize("odd", ["eu/new orders", "100%+?#", "@shop:orders", "..", "bindings", "ü" * 120])
def test_odd_names(api, connect, server, name, odd):
    vhost = f"{name[:8]}/ü"
    channel = connect(f"{server}/{quote(vhost, '')}").channel()
    channel.queue_declare(odd)
    channel.exchange_declare(odd)
    channel.queue_bind(odd, odd, odd)

    for kind in ("queues", "exchanges"):
        found = api(f"{kind}/{quote(vhost, '')}/{quote(odd, '')}")
        assert (found["vhost"], found["name"]) == (vhost, odd)
    bindings = api(f"bindings/{quote(vhost, '')}")
    routes = {(binding["source"], binding["routing_key"], binding["destination"]) for binding in bindings}
    assert routes == {("", odd, odd), (odd, odd, odd)}
    assert vhost in names(api("vhosts"))


def test_grants_limit_what_a_caller_sees(api, connect, server):
    channel = connect(f"{server}/shop").channel()
    channel.exchange_declare("secret.exchange")
    for queue in ("orders", "secret.queue"):
        channel.queue_declare(queue)
        channel.queue_bind(queue, "secret.exchange")
    channel.confirm_delivery()
    channel.basic_publish("", "secret.queue", b"secret")

    assert names(api("queues", "monitor")) == ["orders"]
    assert names(api("vhosts", "monitor")) == ["shop"]
    assert api("queues?page=1", "monitor")["total_count"] == 1
    overview = api("overview", "monitor")
    assert (overview["object_totals"]["queues"], overview["queue_totals"]["messages"]) == (1, 0)
    for target in ("exchanges", "bindings", "queues/shop/orders/bindings"):
        assert "secret" not in str(api(target, "monitor"))

    assert api("queues", "stranger") == []


@pytest.mark.parametrize("target", ["queues/shop/{}", "exchanges/shop/{}", "queues/shop/{}/bindings"])
def test_a_refusal_does_not_reveal_what_exists(node, connect, server, target):
    channel = connect(f"{server}/shop").channel()
    channel.queue_declare("secret")
    channel.exchange_declare("secret")

    login = ("monitor", token("monitor"))
    existing, missing = (node.api("GET", f"/api/{target.format(name)}", login) for name in ("secret", "absent"))
    assert (existing.status, existing.body) == (missing.status, missing.body.replace(b"absent", b"secret"))


@pytest.mark.parametrize("login", [None, ("admin", "wrong"), ("monitor", token("admin"))])
def test_a_login_is_required(node, login):
    response = node.api("GET", "/api/overview", login)
    assert response.status == 401
    assert response.headers["WWW-Authenticate"].startswith("Basic")


@pytest.mark.parametrize("target", ["queues/%2F/missing", "exchanges/%2F/missing"])
def test_missing_objects(api, target):
    assert api(target, status=404)["error"] == "Object Not Found"


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("DELETE", "queues/{}/orders", 405),
        ("PUT", "queues/{}/new", 405),
        ("PUT", "policies/{}/limit", 405),
        ("GET", "connections", 404),
    ],
)
def test_other_routes_name_an_alternative(api, channel, name, method, target, status):
    channel.queue_declare("orders")

    assert "mortarmq " in api(target.format(name), method=method, status=status)["reason"]
    assert names(api(f"queues/{name}")) == ["orders"]


def test_only_managers_see_the_bindings_of_an_exclusive_queue(api, connect, server):
    channel = connect(f"{server}/elsewhere").channel()
    for queue in ("private", "shared"):
        channel.queue_declare(queue, exclusive=queue == "private")
        channel.queue_bind(queue, "amq.direct", f"key-of-{queue}")

    for path in ("bindings", "bindings/elsewhere", "queues/elsewhere/private/bindings"):
        assert "key-of-private" in str(api(path))
        assert "key-of-private" not in str(api(path, user="stranger"))
    assert "key-of-shared" in str(api("bindings", user="stranger"))
    channel.queue_delete("shared")

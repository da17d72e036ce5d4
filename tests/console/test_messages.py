"""Publishing, browsing, the timeline, and users' text."""

import base64
import json

import pytest
from playwright.sync_api import expect

from browser import consume, create, publish, reject, settle

MARKUP = "<img src=x onerror=alert(1)><b id=injected>\"'&amp;</b>"


def raw(data, **fields):
    return {"payload": base64.b64encode(data).decode(), "payload_encoding": "base64"} | fields


def test_p7_a_message_is_published_fails_is_redriven_and_is_acked(page, node):
    page.goto(node.console)
    page.get_by_role("button", name="Create a topic").click()
    page.get_by_label("Name").fill("orders")
    page.get_by_label("Attempts").fill("2")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Publish a message").click()
    page.get_by_label("Payload").fill('{"order": 17}')
    page.get_by_label("Key").fill("bob")
    page.get_by_label("Headers").fill("source: console")
    page.get_by_role("button", name="Publish", exact=True).click()
    page.get_by_role("link", name="Follow this message").click()
    expect(page.locator("pre")).to_contain_text('"order": 17')
    expect(page.get_by_role("row", name="source console")).to_be_visible()
    standing, steps = page.locator(".card-head .badge"), page.locator(".timeline strong")
    expect(standing).to_have_text("pending")

    consume(node, "orders", lease_ms=1000)
    settle(node, "orders", consume(node, "orders"), settle="nack", reason="no such customer")
    failure = ["Stored", "Delivered", "Lease expired", "Delivered again because its lease expired"]
    expect(steps).to_have_text([*failure, "Became a dead letter: nacked"])
    expect(standing).to_have_text("dead")

    page.get_by_role("link", name="Dead letters").click()
    page.get_by_role("link", name="orders").click()
    page.get_by_role("link", name="no such customer").click()
    page.get_by_role("group", name="Dead letters").get_by_role("link").click()
    page.get_by_role("button", name="Redrive…").click()
    expect(page.get_by_role("dialog")).to_contain_text("1 dead letter would be redriven")
    assert node.balance("orders") == {"produced": 1, "dlq": 1}
    page.get_by_role("button", name="Redrive 1 dead letter").click()
    page.get_by_role("button", name="Close").click()

    settle(node, "orders", consume(node, "orders"))
    expect(standing).to_have_text("done")
    expect(steps.nth(-2)).to_have_text("Delivered again because it was redriven")
    page.get_by_role("link", name="Overview").click()
    expect(page.get_by_role("heading", name="All counters balance")).to_be_visible()
    expect(page.locator(".equation")).to_have_text("2 produced = 1 acked + 0 dropped + 1 dead-lettered + 0 in backlog")


def test_p3_a_publish_whose_response_was_lost_is_stored_once_when_repeated(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders")
    page.route("**/produce/batch", lambda route: (route.fetch(), route.abort()), times=1)
    page.get_by_role("button", name="Publish a message").click()
    for outcome in ["The change may have been applied", "Stored as message 0:1", "Stored as message 0:2"]:
        page.get_by_role("button", name="Publish", exact=True).click()
        expect(page.get_by_role("dialog")).to_contain_text(outcome)


def test_a_repeated_header_name_is_rejected(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders")
    page.get_by_role("button", name="Publish a message").click()
    for headers, outcome in [("a: 1\nb: 2\n a : 3", "The header a is repeated"), ("a: 1", "Stored as message 0:1")]:
        page.get_by_label("Headers").fill(headers)
        page.get_by_role("button", name="Publish", exact=True).click()
        expect(page.get_by_role("dialog")).to_contain_text(outcome)


def test_browsing_pages_through_a_partition_and_leases_nothing(page, node):
    create(node, "orders", partitions=3)
    publish(node, "orders", [{"partition": 1, "payload": number} for number in range(1, 61)])
    page.goto(f"{node.console}#/topics/orders/messages")
    links = page.locator("tbody a")
    expect(links).to_have_text([f"1:{number}" for number in range(60, 35, -1)])
    publish(node, "orders", [{"partition": 1, "payload": 61}])
    expect(links).to_have_text([f"1:{number}" for number in range(61, 36, -1)])
    page.get_by_role("link", name="Older").click()
    page.reload()
    expect(links).to_have_text([f"1:{number}" for number in range(36, 11, -1)])
    page.get_by_label("Go to sequence").fill("2")
    page.keyboard.press("Enter")
    expect(links).to_have_text(["1:2", "1:1"])
    page.get_by_label("Partition").select_option("2")
    expect(page.get_by_text("No messages in this partition")).to_be_visible()
    assert node.http("GET", "/v1/topics/orders/groups/default").json()["in_flight"] == 0


def test_all_partitions_in_log_order(page, node):
    create(node, "orders", partitions=3)
    for number in range(30):
        publish(node, "orders", [{"partition": number % 7 % 3, "payload": number}])

    page.goto(f"{node.console}#/topics/orders/messages")
    expect(page.locator("td.grow")).to_have_text([str(number) for number in range(29, 4, -1)])
    page.get_by_role("link", name="Older").click()
    expect(page.locator("td.grow")).to_have_text(["4", "3", "2", "1", "0"])


def test_filter_by_state_and_group(page, node):
    create(node, "orders", lease_ms=600_000)
    node.http("PUT", "/v1/topics/orders/groups/audit", {})
    publish(node, "orders", [{"payload": 1}] * 3 + [{"payload": 1, "delay_ms": 600_000}])
    settle(node, "orders", consume(node, "orders", 2)[:1])

    page.goto(f"{node.console}#/topics/orders/messages")
    expect(page.locator("tbody .badge")).to_have_text(["delayed", "pending", "running", "done"])
    expect(page.get_by_role("columnheader", name="Due")).to_be_visible()
    page.get_by_label("State").select_option("Pending")
    expect(page.locator("tbody a")).to_have_text(["0:3"])

    page.get_by_label("In group").select_option("audit")
    page.reload()
    expect(page.locator("tbody a")).to_have_text(["0:3", "0:2", "0:1"])


def test_a_search_reaches_the_oldest_message(page, node):
    create(node, "orders", partitions=2)
    publish(node, "orders", [{"key": "anna", "payload": "needle"}])
    publish(node, "orders", [{"key": f"anna{number}", "payload": 1} for number in range(20_000)])

    page.goto(f"{node.console}#/topics/orders/messages?key=anna")
    expect(page.locator("td.grow")).to_have_text(['"needle"'])
    page.get_by_label("Key").fill("")
    page.get_by_label("Text in the payload").fill("NEEDLE")
    page.keyboard.press("Enter")
    expect(page.get_by_text("Searched 20,001 messages")).to_be_visible()
    expect(page.locator("td.grow")).to_have_text(['"needle"'])


def test_a_list_of_large_messages_is_complete_and_fetches_only_previews(page, node):
    create(node, "videos")
    for _ in range(12):
        node.http("POST", "/v1/topics/videos/produce", b"x" * 1_000_000)
    responses = []
    page.on("requestfinished", lambda request: "/jobs?" in request.url and responses.append(request))
    page.goto(f"{node.console}#/topics/videos/messages")
    expect(page.locator("tbody tr")).to_have_count(12)
    assert 0 < sum(request.sizes()["responseBodySize"] for request in responses) < 20_000
    page.get_by_role("link", name="0:12").click()
    expect(page.get_by_text("the first 262,144 of 1,000,000 bytes")).to_be_visible()


@pytest.mark.parametrize(
    ("data", "format", "shown"),
    [
        (
            b'{"n":9007199254740993,"n":[],"s":"a,{\\" "}',
            "JSON",
            '{\n  "n": 9007199254740993,\n  "n": [],\n  "s": "a,{\\" "\n}',
        ),
        ("é\x1b[2J\u202egpj.exe\n".encode(), "Text", "é\\u001b[2J\\u202egpj.exe\n"),
        (b"\xff\x00A", "Hex", f"00000000  {'ff 00 41':47}  ..A"),
    ],
    ids=["JSON", "text", "hex"],
)
def test_a_payload_is_shown_exactly_in_the_format_that_suits_it(page, node, data, format, shown):
    create(node, "orders")
    publish(node, "orders", [raw(data)])
    page.goto(f"{node.console}#/topics/orders/messages/0/1")
    expect(page.get_by_role("button", pressed=True)).to_have_text(format)
    assert page.locator("pre").text_content() == shown
    page.get_by_role("button", name="Hex").click()
    expect(page.locator("pre")).to_contain_text(data[:3].hex(" "))


def test_deeply_nested_json_does_not_grow_quadratically(page, node):
    create(node, "orders")
    publish(node, "orders", [raw(b"[" * 2000 + b"1" + b"]" * 2000)])
    page.goto(f"{node.console}#/topics/orders/messages/0/1")
    assert 4000 < len(page.locator("pre").text_content()) < 200_000


def test_rendered_payload_is_bounded(page, node):
    create(node, "orders")
    nested = b"[" * 100_000 + b"]" * 100_000
    cases = [(nested, 200_000), (b"\n" * 200_000, 9_999), (b"\0" * 200_000, 300_000)]

    for sequence, (data, characters) in enumerate(cases, 1):
        publish(node, "orders", [raw(data)])
        page.goto(f"{node.console}#/topics/orders/messages/0/{sequence}")
        expect(page.get_by_role("heading", level=1)).to_have_text(f"Message 0:{sequence}")
        assert len(page.locator("pre").text_content()) == characters
        expect(page.get_by_text("too long to show")).to_be_visible(visible=data != nested)


def test_markup_from_users_and_links_is_shown_as_text(page, node):
    create(node, "orders")
    publish(node, "orders", [raw(MARKUP.encode(), key=MARKUP, headers={MARKUP: MARKUP})])
    reject(node, "orders", 1, MARKUP)

    def shows(times):
        page.wait_for_function(f"(text) => document.body.innerText.split(text).length - 1 === {times}", arg=MARKUP)
        expect(page.locator("#injected, main img, dialog img")).to_have_count(0)

    # The payload, key, header name, header value and error text, as far as each page has them.
    for path, times in {"messages": 2, "messages/0/1": 6, "dead-letters/0/1": 6, "dead-letters": 1}.items():
        page.goto(f"{node.console}#/topics/orders/{path}")
        shows(times)
    page.get_by_role("link", name=MARKUP).click()
    shows(4)
    page.goto(f"{node.console}#/topics")
    page.get_by_label("Search topics").fill(MARKUP)
    shows(1)
    page.get_by_role("button", name="Create a topic").click()
    page.get_by_label("Name").fill(MARKUP)
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("found '<'")
    expect(page.locator("#injected")).to_have_count(0)


def test_the_policy_stops_markup_and_other_origins_even_for_the_consoles_own_code(browser, node):
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(node.console)
        attempt = "async (code) => { try { await CODE } catch (error) { return error.name } }"
        assert page.evaluate(attempt.replace("CODE", "(document.body.innerHTML = '<b>')")) == "TypeError"
        other_origin = f"fetch({json.dumps(node.url + '/healthz')}, {{ mode: 'no-cors' }})"
        assert page.evaluate(attempt.replace("CODE", other_origin)) == "TypeError"


@pytest.mark.parametrize(
    "path", ["tasks/..", "topics/..", "topics/a%2F..", "topics/a';id;'/snippets", "topics/%", "topics/a/groups/."]
)
def test_a_link_with_an_invalid_name_makes_no_request(page, node, path):
    requests = []
    page.on("request", lambda request: requests.append(request.url.removeprefix(node.console)))
    page.goto(f"{node.console}#/{path}")
    expect(page.get_by_role("heading", name="Page not found")).to_be_visible()
    assert {url for url in requests if not url.startswith("console/")} <= {
        "",
        "v1/whoami",
        "v1/broker",
        "v1/cluster/members",
        "v1/cluster/shards",
        "v1/tasks?limit=0&partial=true",
    }

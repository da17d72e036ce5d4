"""Showing and copying a job's id, and the box that finds a job."""

from playwright.sync_api import expect

from browser import create, publish, reject
from harness.nodes import Node, running
from test_jobs import block, press, run_next
from test_messages import MARKUP
from test_topics import fact


def find(page, text):
    if not page.get_by_role("dialog").count():
        press(page, "Find a job")
    page.get_by_role("dialog").get_by_label("Job id").fill(text)
    page.keyboard.press("Enter")


def refuses(page, text, message):
    before = page.url
    find(page, text)
    expect(page.locator("dialog .notice.bad")).to_contain_text(message)
    assert page.url == before


def copied(page, scope):
    page.evaluate("navigator.clipboard.writeText('')")
    button = scope.locator(".job-id button")
    button.click()
    expect(button).to_have_text("Copied")
    return page.evaluate("navigator.clipboard.readText()")


def test_every_view_of_a_job_shows_and_copies_its_id(page, node):
    create(node, "orders")
    _, job = publish(node, "orders", [{"payload": "other"}, {"payload": "job"}])
    run_next(node)
    reject(node, "orders", 1, "junk")

    row, timeline = page.locator("tbody tr").first, page.locator(".card:has(.timeline)")
    views = {
        "messages": [row],
        "messages/0/2": [fact(page, "Job id"), timeline],
        "dead-letters?error_group=junk": [page.get_by_role("group", name="Dead letters")],
        "dead-letters/0/1": [fact(page, "Job id"), timeline],
    }
    for path, scopes in views.items():
        page.goto(f"{node.console}#/topics/orders/{path}")
        for scope in scopes:
            expect(scope.locator(".job-id code")).to_have_text(job)
            assert copied(page, scope) == job


def test_a_publish_shows_its_id(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders")
    press(page, "Publish a message", "Publish")
    assert copied(page, page.get_by_role("dialog")) == run_next(node)["id"]


def test_without_a_clipboard_the_id_is_selected_even_after_a_refresh(page, node):
    create(node, "orders")
    (job,) = publish(node, "orders", [{"payload": "job"}])
    page.add_init_script("delete Navigator.prototype.clipboard")
    page.goto(f"{node.console}#/jobs/{job}")
    expect(fact(page, "State")).to_have_text("pending")
    run_next(node)
    expect(fact(page, "State")).to_have_text("done")

    fact(page, "Job id").get_by_role("button").click()
    assert page.evaluate("getSelection().toString()").strip() == job


def test_an_id_alone_finds_its_job_from_any_page(page, node):
    create(node, "mail")
    create(node, "orders", partitions=2)
    ids = publish(node, "orders", [{"partition": 1, "payload": number} for number in range(1, 4)])

    for path, text in {"": ids[1], "schedules": f" {ids[1]} ", "topics/mail": f'"{ids[1]}"'}.items():
        page.goto(f"{node.console}#/{path}")
        find(page, text)
        expect(page.get_by_role("heading", level=1)).to_have_text("Message 1:2")
        expect(page.get_by_role("navigation", name="Breadcrumb")).to_contain_text("orders")
        expect(page).to_have_url(f"{node.console}#/jobs/{ids[1]}")
        expect(block(page, "Payload")).to_have_text("2")

    find(page, "1:3")
    expect(fact(page, "Job id").locator("code")).to_have_text(ids[2])


def test_a_position_has_the_sequence(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": number} for number in range(1, 7)])
    page.goto(f"{node.console}#/topics/orders")
    find(page, "0:5")
    expect(page.get_by_role("heading", level=1)).to_have_text("Message 0:5")
    expect(block(page, "Payload")).to_have_text("5")
    expect(page.get_by_text("offset")).to_have_count(0)


def test_a_dead_letter_is_listed_by_the_position_of_its_job(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": "other"}, {"payload": "job"}])
    run_next(node)
    reject(node, "orders", 1, "junk")

    page.goto(f"{node.console}#/topics/orders/dead-letters?error_group=junk")
    page.get_by_role("link", name="0:2").click()
    expect(fact(page, "Message")).to_have_text("0:2")
    expect(block(page, "Payload")).to_have_text('"job"')


def test_other_text_searches_the_topic_of_the_page(page, node):
    create(node, "orders", partitions=2)
    publish(node, "orders", [{"partition": 0, "key": "b&c", "payload": {"at": "12:30", "order": 7}}])
    run_next(node)
    for text in ["b&c", "7", "12:30"]:
        page.goto(f"{node.console}#/topics/orders")
        find(page, text)
        expect(page.locator("td.job a")).to_have_text(["0:1"])

    page.goto(f"{node.console}#/overview")
    find(page, "b&c")
    expect(page.get_by_text("To search another topic, open it first")).to_be_visible()


def test_a_malformed_or_foreign_id_opens_no_job(page, node, tmp_path):
    other = Node(tmp_path / "other")
    with running(other):
        create(other, "orders")
        (foreign,) = publish(other, "orders", [{"payload": 1}])
    create(node, "orders")
    (deleted,) = publish(node, "orders", [{"payload": 1}])
    node.http("DELETE", "/v1/topics/orders")
    create(node, "orders")
    (job,) = publish(node, "orders", [{"payload": 1}])

    page.goto(f"{node.console}#/topics/orders")
    malformed, unknown = "This is not a job id", "from another cluster or a deleted topic"
    for text in [job[:-1], "retry", "count", "../topics", MARKUP, foreign, deleted]:
        find(page, text)
        expect(page.get_by_role("searchbox", name="Find by id")).to_have_value(text)
        expect(page.get_by_text("No job matches")).to_be_visible()
    expect(page.get_by_text(unknown)).to_be_visible()

    for text, message in {job[:-1]: malformed, "count": malformed, deleted: unknown}.items():
        page.goto(f"{node.console}#/jobs/{text}")
        expect(page.get_by_role("alert")).to_contain_text(message)


def test_a_topic_with_only_named_groups(page, node):
    create(node, "orders", default_group=False)
    for group in ["audit", "billing"]:
        node.http("PUT", f"/v1/topics/orders/groups/{group}", {})
    (job,) = publish(node, "orders", [{"payload": 1}])

    page.goto(node.console)
    refuses(page, job, "has the groups audit, billing")
    page.get_by_role("dialog").get_by_label("Group").fill("billing")
    page.keyboard.press("Enter")
    expect(fact(page, "Group")).to_have_text("billing")

"""What a user looks for can be found."""

from playwright.sync_api import expect

from browser import MARKUP, consume, create, publish, reject, settle
from test_steps import rows, start_parent
from test_topics import fact


def test_the_filter_of_jobs_suggests_tasks(page, node):
    create(node, "shop.charge", preset="jobs")
    page.goto(f"{node.console}#/jobs?task=108638")
    expect(page.get_by_role("alert")).to_contain_text("no task named 108638")
    expect(page.get_by_role("alert")).not_to_contain_text("create")

    page.goto(f"{node.console}#/jobs?task=charge&state=dead")
    page.get_by_role("link", name="shop.charge").click()
    expect(page.get_by_text("No dead jobs")).to_be_visible()


def test_lists_turn_back(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1}] * 60)
    first = page.locator("tbody tr a").first
    for tab, forward, back, starts in [
        ("jobs", "Next", "Previous", [1, 26, 51]),
        ("messages", "Older", "Newer", [60, 35, 10]),
    ]:
        page.goto(f"{node.console}#/topics/orders/{tab}")
        expect(page.get_by_role("link", name=back)).to_be_disabled()
        for link, index in [(forward, 1), (forward, 2), (back, 1), (back, 0)]:
            page.get_by_role("link", name=link).click()
            expect(first).to_have_text(f"0:{starts[index]}")


def test_a_canceled_job_is_found_behind_many_done_ones(page, node):
    create(node, "orders")
    job, *_ = publish(node, "orders", [{"payload": 1}] * 1001)
    node.http("POST", f"/v1/jobs/{job}/cancel")
    for _ in range(10):
        settle(node, "orders", consume(node, "orders", 100))
    page.goto(f"{node.console}#/topics/orders/jobs?state=canceled")
    expect(page.locator("td.job code")).to_have_text([job])


def test_children_show_their_arguments_errors_and_parent(page, node):
    parent, _ = start_parent(node, 2)
    reject(node, "resize", 1, MARKUP)
    page.goto(f"{node.console}#/jobs/{parent}")
    children = rows(page, "Children")
    expect(children).to_contain_text(['{"photo": 0}', '{"photo": 1}'])
    page.set_viewport_size({"width": 360, "height": 800})
    expect(children.get_by_text(MARKUP)).to_be_visible()

    children.first.get_by_role("link").click()
    fact(page, "Parent job").get_by_role("link").click()
    expect(page).to_have_url(f"{node.console}#/jobs/{parent}")


def test_the_dead_list_shows_arguments_up_to_a_marked_cut(page, node):
    create(node, "charge", preset="jobs")
    arguments = {"currency": "EUR", "description": "a yearly subscription", "customer": 108638}
    publish(node, "charge", [{"payload": arguments}, {"payload": "x" * 999}])
    reject(node, "charge", 2, "card declined")
    page.goto(f"{node.console}#/jobs?task=charge&state=dead")
    cells = page.locator("td.grow")
    expect(cells).to_contain_text(["108638}", "x…"])
    assert cells.first.evaluate("cell => cell.scrollWidth <= cell.clientWidth")


def test_a_header_is_found_without_the_space(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1, "headers": {"trace": f"t{number}"}} for number in range(5)])
    page.goto(f"{node.console}#/topics/orders/messages?header=trace:t3")
    expect(page.locator("tbody tr a")).to_have_text(["0:4"])

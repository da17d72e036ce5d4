"""Tasks, workers and the jobs of all tasks."""

import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import expect

from browser import (
    MARKUP,
    consume,
    create,
    declare,
    enqueue,
    finish,
    publish,
    reject,
    running_worker,
    settle,
    shop_worker,
)
from harness import until
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_accessibility import findings as violations
from test_findings import rows as findings
from test_job_lists import listed, tabs
from test_jobs import DELAYED, HOUR_MS, block, press
from test_steps import headline, rows, start_parent, states
from test_topics import fact

TYPESCRIPT_APP = """
import { App } from "mortarmq/tasks";

export const app = new App({ name: "billing" });
const charge = app.task("charge", { maxAttempts: 1 }, ({ order }) => {
  throw new RangeError(`no currency for order ${order}`);
});

if (import.meta.main) {
  for (const order of [17, 18]) console.log((await charge.enqueue({ order }, { tags: [`order:${order}`] })).id);
}
"""


def counts(node, task):
    return node.http("GET", f"/v1/tasks/{task}").json()["jobs"]


def sections(page):
    return page.get_by_role("navigation", name="Main")


def fill_states(node, task):
    """Gives a task a job in each state but dropped, and returns their ids by state."""
    create(node, task, preset="jobs", lease_ms=HOUR_MS)
    names = ["done", "dead", "retrying", "running", "canceled", "pending"]
    ids = publish(node, task, [{"payload": {"secret": name}} for name in names] + [DELAYED])
    finish(node, task, result=17)
    reject(node, task, 1, f"secret {MARKUP}")
    settle(node, task, consume(node, task), settle="nack", delay_ms=HOUR_MS, reason=f"secret {MARKUP}")
    consume(node, task)
    node.http("POST", f"/v1/jobs/{ids[4]}/cancel")
    return dict(zip([*names, "delayed"], ids, strict=True))


def test_tasks_come_first_once_they_exist_with_their_history(page, node):
    page.goto(node.console)
    expect(page.get_by_role("heading", level=1)).to_have_text("Overview")
    expect(sections(page).get_by_role("link", name="Tasks")).to_have_count(0)

    fill_states(node, "mail")
    expect(sections(page).get_by_role("link", name="Tasks")).to_be_visible()
    page.reload()
    expect(page).to_have_title("Tasks · MortarMQ")
    expect(rows(page, "Tasks").get_by_role("cell")).to_contain_text([f"secret {MARKUP}", *"111111", "67 %"])
    expect(page.locator("main img")).to_have_count(0)
    # This tab has seen none of these jobs end.
    expect(page.locator(".chart .value")).to_contain_text(["1 since", "2 since", "1 now"])
    expect(page.get_by_role("img", name="Done by minute over the last 15 min").locator("rect")).to_have_count(1)

    sections(page).get_by_text("More").click()
    sections(page).get_by_role("link", name="Dead letters").click()
    expect(page).to_have_title("Dead letters · MortarMQ")
    expect(sections(page).get_by_role("link", name="Dead letters")).to_be_hidden()


def test_one_list_has_the_jobs_of_all_tasks(page, node):
    mail, report = fill_states(node, "mail"), fill_states(node, "report")
    create(node, "events")
    publish(node, "events", [{"payload": 1}])
    ids = page.locator("td.job code")

    page.goto(f"{node.console}#/jobs")
    order = ["running", "retrying", "dead", "pending", "delayed"]
    expect(ids).to_have_text([task[state] for state in order for task in [mail, report]])
    expect(page.locator("td.tight .badge")).to_have_text([state for state in order for _ in range(2)])
    expect(page.locator("tbody tr").first).to_contain_text(re.compile(r'\{"secret": "running"\}runningfor \d'))
    assert violations(page) == []

    for job in [mail["running"], report["dead"], report["delayed"]]:
        page.get_by_label(f"Select {job}").check()
    press(page, "Cancel…", "Cancel 2 jobs", "Close")
    assert states(node, [mail["running"], report["dead"], report["delayed"]]) == ["canceled", "dead", "canceled"]

    tabs(page).filter(has_text="Done").click()
    expect(ids).to_have_text([mail["done"], report["done"]])
    page.get_by_label("Task", exact=True).fill("report")
    page.keyboard.press("Enter")
    expect(ids).to_have_text([report["done"]])
    listed(page).click()
    expect(headline(page)).to_contain_text("Done in ")
    expect(block(page, "Result")).to_have_text("17")

    for task in ["events", "missing", "../topics"]:
        page.goto(f"{node.console}#/jobs?task={task}")
        expect(page.get_by_role("alert")).to_have_count(1)


def test_all_dead_jobs_of_a_task_are_retried_once(page, node):
    other = fill_states(node, "mail")
    create(node, "report", preset="jobs")
    publish(node, "report", [{"payload": 1}] * 600)
    reject(node, "report", 600, "bug")

    def die_again(route):
        response = route.fetch()
        reject(node, "report", 100, "bug")
        route.fulfill(response=response)

    page.goto(f"{node.console}#/jobs?task=report&state=dead")
    page.route("**/v1/jobs/retry", die_again, times=1)
    press(page, "Retry all…", "Retry 600 jobs")
    expect(page.get_by_role("dialog")).to_contain_text("600 jobs retried.")
    assert (counts(node, "report")["pending"], counts(node, "report")["dead"]) == (500, 100)
    assert states(node, [other["dead"]]) == ["dead"]


def test_a_worker_is_listed_with_its_slots_and_jobs(page, node):
    with shop_worker(node):
        (job,) = enqueue(node, "export_orders", "seconds", [600])
        declare(node, MARKUP.replace(" ", "/"), ["shop.send_email"], app="other")
        page.goto(f"{node.console}#/workers")
        expect(rows(page, "Workers")).to_contain_text(["<img/src=x", "App shop"])
        expect(rows(page, "Workers").last).to_contain_text(re.compile(r"2 more.*7 of 8.*shop.export_orders for \d"))
        expect(page.locator("main img")).to_have_count(0)
        page.set_viewport_size({"width": 320, "height": 800})
        assert violations(page) == []

        page.get_by_title(job).click()
        expect(headline(page)).to_have_text(re.compile(r"^Running for \d"))
        fact(page, "Worker").get_by_role("link").click()
        expect(rows(page, "Workers")).to_have_count(1)
        expect(rows(page, "Workers")).to_contain_text("App shop")


def test_a_typescript_worker_is_listed_and_its_jobs_are_found_by_tag_and_error(page, node, tmp_path):
    client = Path(__file__).parents[2] / "clients/typescript"
    (tmp_path / "app.mjs").write_text(TYPESCRIPT_APP)
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/mortarmq").symlink_to(client)
    variables = os.environ | {"MORTARMQ_URL": node.url}

    with running_worker(node, ["node", str(client / "dist/command/main.js"), "app.mjs"], tmp_path, variables):
        job, _ = subprocess.check_output(["node", "app.mjs"], cwd=tmp_path, env=variables, text=True).split()
        until(lambda: counts(node, "billing.charge")["dead"] == 2)
        page.goto(f"{node.console}#/workers")
        expect(rows(page, "Workers")).to_contain_text(re.compile(r"App billing.*billing\.charge.*8 of 8"))

    page.goto(f"{node.console}#/jobs?state=dead")
    expect(rows(page, "Errors")).to_contain_text(["2RangeError: no currency for order #"])
    enter(page, "Find by id, tag, key or argument", "order:17")
    expect(page.locator("td.job code")).to_have_text([job])


def test_a_producer_sees_only_its_tasks_and_neither_errors_nor_workers(page, tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("shop", produce=["mail"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        fill_states(node, "mail")
        fill_states(node, "secret-task")
        declare(node, "secret-host", ["mail"])
        page.goto(node.console)
        enter(page, "Token", token("shop"))
        expect(rows(page, "Tasks")).to_have_count(1)

        for path, text, buttons in [
            ("tasks", "1 task", []),
            ("tasks/mail", "Reading errors needs the read grant", ["Pause", "Retry 1 dead", "Run 1 retrying"]),
            ("workers", "No worker to show", []),
            ("jobs", "0:2", ["Cancel", "Retry", "Run now"]),
        ]:
            page.goto(f"{node.console}#/{path}")
            expect(page.get_by_text(text)).to_be_visible()
            if path == "jobs":
                page.get_by_label("Select all").check()
            for name in buttons:
                expect(page.get_by_role("button", name=name)).to_be_disabled()
            assert "secret" not in page.content()


@pytest.mark.long
def test_four_incidents_are_named_within_a_minute_and_lead_to_their_remedies(page, node):
    def follow(title, link):
        page.goto(f"{node.console}#/tasks")
        findings(page).filter(has_text=title).get_by_role("link", name=link).click()

    with shop_worker(node, has_bug=True):
        page.goto(node.console)
        enqueue(node, "send_email", "customer", range(60))
        (hung,) = enqueue(node, "export_orders", "seconds", [600])
        parent, children = start_parent(node, 3)

        deadline = time.monotonic() + 60
        for title in [
            "Failing task shop.send_email",
            "Hung job shop.export_orders",
            "No worker resize",
            "Stuck parent album",
        ]:
            left_ms = max(deadline - time.monotonic(), 1) * 1000
            expect(findings(page).filter(has_text=title)).to_have_count(1, timeout=left_ms)
        expect(findings(page).first).to_contain_text("KeyError: 'template'")
        assert not re.search("partition|sequence|lease", page.get_by_role("main").inner_text())
        assert violations(page) == []

        press(page, "Start a worker…")
        expect(page.get_by_role("dialog")).to_contain_text("python -m mortarmq worker")
        press(page, "Close")

        follow("Hung job", "Open the job")
        expect(headline(page)).to_have_text(re.compile(r"^Running for \d"))
        press(page, "Cancel…", "Cancel the job")
        expect(fact(page, "State")).to_have_text("canceled")

        follow("Stuck parent", "Open the parent")
        expect(page.get_by_text("3 children wait because no worker runs resize.")).to_be_visible()
        press(page, "Cancel…", "Cancel the job")
        until(lambda: states(node, [hung, parent, *children]) == ["canceled"] * 5)

        follow("Failing task", "Open a failed job")
        expect(block(page, "Last error")).to_contain_text('raise KeyError("template")')
        follow("Failing task", "Open the task")
        press(page, "Pause…", "Pause")

    with shop_worker(node):
        page.get_by_role("button", name="retrying job").click()
        page.get_by_role("dialog").get_by_role("button", name="Run ").click()
        expect(page.get_by_role("dialog")).to_contain_text("made pending")
        press(page, "Close", "Resume the task")
        expect(tabs(page).filter(has_text="Done")).to_have_text("Done 60")
        page.goto(f"{node.console}#/overview")
        expect(page.get_by_text("Nothing needs attention")).to_be_visible()


@pytest.mark.long
def test_a_busy_app_with_a_few_retries_has_no_findings(page, node):
    with shop_worker(node):
        page.goto(node.console)
        # Longer than any finding takes to appear.
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            enqueue(node, "charge_card", "order", range(10))
            page.wait_for_timeout(500)
            assert findings(page).all_inner_texts() == []

        expect(rows(page, "Tasks").filter(has_text="charge_card")).to_contain_text("TimeoutError")
        expect(page.locator("tbody .badge")).to_have_count(0)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_with_2000_tasks_500_workers_and_a_million_jobs_a_page_fetches_only_what_it_shows(page, node):
    names = [f"task-{number:04}" for number in range(2000)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: create(node, name, preset="jobs"), names))
        list(pool.map(lambda name: publish(node, name, [{"payload": 1}] * 100_000), names[:10]))
        list(pool.map(lambda number: declare(node, f"host-{number}", names[4 * number :][:4]), range(500)))

    sizes = []
    page.on("response", lambda response: "/v1/" in response.url and sizes.append(response.headers["content-length"]))
    for path, text in {
        "workers": "500 workers",
        "tasks": "2,000 tasks",
        "jobs": "1,000,000",
        "jobs?task=task-0007": "100,000",
    }.items():
        page.goto(f"{node.console}#/{path}")
        expect(page.get_by_role("main")).to_contain_text(text)
        expect(page.locator("tbody tr")).to_have_count(25)

    page.goto(f"{node.console}#/tasks")
    page.get_by_label("Search tasks").fill("1999")
    expect(rows(page, "Tasks")).to_contain_text(["task-1999"])
    assert max(map(int, sizes)) < 100_000

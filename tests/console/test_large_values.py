"""Values of 1 MiB, and references to a store."""

import json

from playwright.sync_api import expect

from test_jobs import block, press
from test_steps import rows, start

MIB = 1 << 20
REFERENCE = {"$stored": f"docs/{'a' * 64}/{'b' * 64}", "bytes": 5 * MIB}


def test_every_step_of_64_mib_is_reached_and_a_refresh_reads_little(page, node):
    job, send = start(node)
    send("save", {"values": {"progress": 0.5} | {f"small-{number}": number for number in range(250)}})
    for number in range(63):
        send("save", {"values": {f"large-{number}": "x" * (MIB - 2)}})
    reads = []
    page.on("request", lambda request: f"max_bytes={4 * MIB}" in request.url and reads.append(request))

    page.goto(f"{node.console}#/jobs/{job}")
    names = rows(page, "Steps").locator(".step")
    expect(names).to_have_text(["large-60", "large-61", "large-62"])
    expect(page.get_by_role("group", name="Progress")).to_contain_text("50 %")
    assert len(page.content()) < 100_000

    send("save", {"values": {"large-62": "y" * (MIB - 2)}})
    expect(rows(page, "Steps").last).to_contain_text("yyy")
    send("dead", b"", reason="failed")
    expect(page.locator(".headline")).to_contain_text("Dead")
    assert len(reads) == 2

    rows(page, "Steps").last.get_by_role("button", name="Show 1 MiB").click()
    page.get_by_role("dialog").get_by_role("button", name="Copy").click()
    assert page.evaluate("navigator.clipboard.readText()") == json.dumps("y" * (MIB - 2))
    press(page, "Close")

    seen = names.all_text_contents()
    while seen[0] != "small-0":
        press(page, "Older")
        expect(names.first).not_to_have_text(seen[0])
        seen[:0] = names.all_text_contents()
    assert seen == [f"small-{number}" for number in range(250)] + [f"large-{number}" for number in range(63)]
    expect(page.get_by_role("button", name="Older")).to_be_disabled()


def test_a_large_result_is_cut_but_copied_whole(page, node):
    job, send = start(node)
    result = "x" * (MIB - 2)
    send("ack", {"result": result})
    page.goto(f"{node.console}#/jobs/{job}")
    assert len(block(page, "Result").text_content()) == 300_000
    expect(page.get_by_text("The rest is too long to show.")).to_be_visible()
    block(page, "Result").locator("..").get_by_role("button", name="Copy").click()
    assert page.evaluate("navigator.clipboard.readText()") == json.dumps(result)


def test_references_show_their_size_and_path(page, node):
    job, send = start(node, REFERENCE)
    values = {
        "plain": REFERENCE,
        "wrapped": {"$step": "value", "value": REFERENCE},
        "review": {"$step": "signal", "signal": "scan", "until": None, "value": REFERENCE},
        "chat": {"$step": "loop", "state": REFERENCE},
        "failed": {"$step": "error", "type": "KeyError", "details": REFERENCE},
        "own": {"$stored": None, "value": {"$stored": "mine", "bytes": 1}},
    }
    send("save", {"values": values})
    send("ack", {"result": REFERENCE})

    page.goto(f"{node.console}#/jobs/{job}")
    references = page.get_by_text("5 MiB in the application's store")
    expect(references).to_have_count(7)
    expect(rows(page, "Steps").last).to_have_text('own{"$stored": "mine", "bytes": 1}')
    references.first.click()
    expect(page.get_by_text(REFERENCE["$stored"], exact=True).first).to_be_visible()

import os
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from browser import chromium
from harness.nodes import Cluster, Node, running

expect.set_options(timeout=20_000)

WEB = Path(__file__).parents[2] / "crates/console/web"

# The types of the API's responses are not checked at run time, so a missing field would show up as one of these words.
WATCH = r"""
addEventListener("securitypolicyviolation", (event) => reportError(event.effectiveDirective));
new MutationObserver(() => {
  const found = /.{0,80}(undefined|NaN|\[object ).{0,80}/.exec(document.body?.innerHTML ?? "");
  if (found) reportError(found[0]);
}).observe(document, { subtree: true, childList: true, characterData: true, attributes: true });
"""


def serve_from_tree(route):
    route.fulfill(path=WEB / urlsplit(route.request.url).path.partition("/console/")[2])


@pytest.fixture(scope="session")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def page(browser):
    """A tab with an empty profile. An uncaught exception, a missing value or a policy violation fails the test."""
    faults = []
    with browser.new_context(permissions=["clipboard-read", "clipboard-write"]) as context:
        context.set_default_timeout(20_000)
        context.on("weberror", lambda error: faults.append(error.error))
        context.add_init_script(WATCH)
        if os.environ.get("CONSOLE_FROM_TREE"):
            context.route("**/console/**/*.{js,css}", serve_from_tree)
        yield context.new_page()
    assert not faults


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    with running(node):
        yield node


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    with running(*cluster.nodes):
        yield cluster

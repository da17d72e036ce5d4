"""The fixtures of the worker tests. A test that uses `site` runs once for each language."""

import shutil
from contextlib import closing

import pytest

from harness.nodes import Node, running
from harness.proxy import proxy_to

from .finder import COMMANDS, running_finder
from .scripts import QUICK_STYLES, STYLES, Scripts
from .sites import LANGUAGES, Site


@pytest.fixture(params=LANGUAGES)
def language(request):
    return request.param


@pytest.fixture
def proxy(node):
    with proxy_to(node.ports["http"]) as proxy:
        yield proxy


@pytest.fixture
def site(language, tmp_path, node, proxy):
    with closing(Site(language, tmp_path / "site", node, proxy.endpoint)) as site:
        yield site


@pytest.fixture(params=STYLES)
def style(request):
    return request.param


@pytest.fixture
def steps(style, tmp_path, node, proxy):
    """Also runs a test with Python's `async` tasks, whose steps have forms of their own."""
    with closing(Site(style.removesuffix("-async"), tmp_path / "site", node, proxy.endpoint)) as site:
        yield Scripts(site, style)


@pytest.fixture(scope="module", params=QUICK_STYLES)
def served(request, tmp_path_factory):
    """As `steps`, but all tests of a module share the node and a worker that is already running."""
    directory, style = tmp_path_factory.mktemp("served"), request.param
    with (
        running(node := Node(directory / "node")),
        closing(Site(style.removesuffix("-async"), directory / "site", node, node.url)) as site,
    ):
        (steps := Scripts(site, style)).serve()
        yield steps
    shutil.rmtree(directory)


@pytest.fixture(scope="module", params=COMMANDS)
def shared_finder(request, tmp_path_factory):
    with running_finder(request.param, tmp_path_factory.mktemp("finder")) as finder:
        yield finder


@pytest.fixture
def finder(shared_finder):
    """A program that tags, finds and changes jobs. All tests of a module share it and its node."""
    shared_finder.reset()
    return shared_finder

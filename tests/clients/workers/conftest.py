"""The fixtures of the worker tests. A test that uses `site` runs once for each language."""

from contextlib import closing

import pytest

from harness.proxy import proxy_to

from .scripts import STYLES, Scripts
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

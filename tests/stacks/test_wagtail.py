"""A new Wagtail site, with only the settings of the Django page. Wagtail enqueues inside transactions."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from harness import until
from harness.postgres import PASSWORD
from installs import ROOT, python_stack

PACKAGES = "wagtail==8.1.1 Django==6.1.4 django-tasks==0.12.0 django-treebeard==5.3.1 draftjs_exporter==7.3.2"
DOCUMENTS = 100


def documented_settings():
    return re.search(r"^# mysite/settings.py\n(.*?)^```", (ROOT / "docs/clients/django.md").read_text(), re.M | re.S)[1]


@pytest.mark.parametrize("mode", ["plain", "atomic_requests", "sqlite"])
def test_renamed_documents_are_found(mode, node, start, outbox, tmp_path):
    python = python_stack("wagtail", "psycopg[binary]", *PACKAGES.split())
    subprocess.run([python.with_name("wagtail"), "start", "mysite"], cwd=tmp_path, check=True)
    site = tmp_path / "mysite"

    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "PASSWORD": PASSWORD}
    database |= {"HOST": "127.0.0.1", "PORT": outbox.server.port, "ATOMIC_REQUESTS": mode == "atomic_requests"}
    with (site / "mysite/settings/base.py").open("a") as settings:
        settings.write(documented_settings())
        if mode != "sqlite":
            settings.write(f"DATABASES = {{'default': {database}}}\n")
            # Wagtail's search needs this on PostgreSQL.
            settings.write("INSTALLED_APPS += ['django.contrib.postgres']\n")

    variables = {
        "MORTARMQ_URL": node.url,
        "DJANGO_SETTINGS_MODULE": "mysite.settings.dev",
        "PYTHONPATH": f"{os.environ['PYTHONPATH']}:{site}:{ROOT / 'tests'}",
    }
    inside = {"cwd": site, "env": os.environ | variables, "check": True}
    subprocess.run([python, "manage.py", "migrate", "--verbosity", "0"], **inside)

    start(python, "-m", "mortarmq", "worker", "mortarmq.django.tasks:app", cwd=site, **variables)
    until(lambda: "django.default" in node.http("GET", "/v1/topics").body.decode(), 120)

    editor = [python, Path(__file__).with_name("wagtail_editor.py"), str(DOCUMENTS)]
    assert int(subprocess.run(editor, stdout=subprocess.PIPE, **inside).stdout) == DOCUMENTS
    counters = node.balance("django.default")
    assert counters["delivered"] == counters["produced"] >= 2 * DOCUMENTS

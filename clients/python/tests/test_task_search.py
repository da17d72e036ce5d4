"""Searches with real grants and a real store. `tests/clients` has the cases that both clients share."""

import pickle
from contextlib import closing
from datetime import datetime

import pytest

from harness.nodes import token, token_entry
from mortarmq import Client, ForbiddenError, IncompleteSearchError
from mortarmq.tasks import App, DirectoryStore
from mortarmq.testing import Broker


def test_arguments_in_the_store_are_listed_but_not_searched(mortarmq_broker, tmp_path):
    with closing(App(store=DirectoryStore(tmp_path), inline_bytes=30)) as app:
        mail = app.task(lambda text: None, name="mail").options(tags=["a"])
        small, large = mail.enqueue("ada"), mail.enqueue("ada " * 10)
        assert {job.arguments["text"] for job in app.jobs(tags=["a"])} == {"ada", "ada " * 10}

        with pytest.raises(IncompleteSearchError, match="store") as raised:
            app.cancel_jobs(text="ada")
        assert pickle.loads(pickle.dumps(raised.value)).result.changed == 1
        assert [job.status()["state_name"] for job in (small, large)] == ["canceled", "pending"]


def test_missing_grant_is_no_empty_result():
    grants = {"admin": {"admin": []}, "web": {"produce": ["*"]}, "reader": {"read": ["*"]}, "other": {"read": ["x"]}}
    with Broker(tokens=[token_entry(name, **it) for name, it in grants.items()], redirect_apps=False) as broker:
        apps = {name: App(Client(broker.url, token=token(name)), name="shop") for name in grants}
        tasks = {name: app.task(lambda: None, name="mail") for name, app in apps.items()}
        job = tasks["admin"].options(tags=["a"]).enqueue()

        for app in (apps["web"], apps["other"]):
            for call in (app.count_jobs, app.cancel_jobs, lambda app=app, **query: list(app.jobs(**query))):
                with pytest.raises((ForbiddenError, IncompleteSearchError)):
                    call(tags=["a"])
            with pytest.raises(ForbiddenError):
                app.cancel_jobs(all=True)

        refused = apps["reader"].cancel_jobs(tags=["a"])
        assert (refused.changed, [(it["id"], it["status"]) for it in refused.failed]) == (0, [(job.id, 403)])
        for app in apps.values():
            app.close()


def test_mistakes_that_only_python_allows(app):
    async def report(result): ...

    with pytest.raises(TypeError, match="not `async`"):
        app.retry_jobs(all=True, on_progress=report)
    for since in (datetime.now(), 3600):
        with pytest.raises(TypeError, match="with a time zone"):
            app.count_jobs(since=since)

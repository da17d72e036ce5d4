"""No client can be built for anything but loopback. These tests open no connection."""

import os

import pytest

from support.clients import environment


@pytest.mark.parametrize(
    "endpoint",
    [
        "",
        "https://queue.invalid",
        "http://192.0.2.1:9324",
        "http://localhost:9324",
        "http://127.0.0.1",
        "http://127.0.0.1.invalid:9324",
        "http://127.0.0.1:9324@queue.invalid",
        "http://127.0.0.1:9324\n",
    ],
)
def test_other_addresses_are_refused(endpoint):
    with pytest.raises(ValueError, match="is not http://127.0.0.1:PORT"):
        environment(endpoint)


def test_inherited_settings_are_removed(monkeypatch):
    inherited = {"AWS_PROFILE", "AWS_ENDPOINT_URL_SQS", "AWS_SESSION_TOKEN", "HTTP_PROXY", "all_proxy"}
    for name in inherited:
        monkeypatch.setenv(name, "inherited")
    variables = environment("http://127.0.0.1:9324")
    assert not inherited & variables.keys()
    assert variables["AWS_ENDPOINT_URL"] == "http://127.0.0.1:9324"
    assert variables["AWS_EC2_METADATA_DISABLED"] == "true"
    assert variables["AWS_CONFIG_FILE"] == variables["AWS_SHARED_CREDENTIALS_FILE"] == os.devnull

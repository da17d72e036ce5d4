"""Builds every AWS client of the tests. No client may reach anything but a port on 127.0.0.1."""

import functools
import json
import os
import re
import subprocess
import zipfile
from pathlib import Path
from typing import Any, NamedTuple

import boto3
import botocore.session
from botocore.config import Config

REGION = "us-east-1"


class Key(NamedTuple):
    id: str
    secret: str


DUMMY_KEY = Key("test", "test")


def tools() -> Path:
    """The directory in which `.ci/sqs` has installed the clients."""
    return Path(os.environ["SQS_TOOLS"])


def environment(endpoint: str, key: Key = DUMMY_KEY) -> dict[str, str]:
    """The environment of a client of `endpoint`. Raises ValueError unless that is `http://127.0.0.1:PORT`."""
    if not re.fullmatch(r"http://127\.0\.0\.1:[0-9]{1,5}", endpoint):
        raise ValueError(f"{endpoint!r} is not http://127.0.0.1:PORT")
    removed = re.compile(r"AWS_.*|MORTARMQ_(?!BINARY$).*|CELERY_.*|.*_PROXY", re.IGNORECASE)
    return {name: value for name, value in os.environ.items() if not removed.fullmatch(name)} | {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_REGION": REGION,
        "AWS_DEFAULT_REGION": REGION,
        "AWS_ACCESS_KEY_ID": key.id,
        "AWS_SECRET_ACCESS_KEY": key.secret,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


def client(endpoint: str, key: Key = DUMMY_KEY, *, protocol: str = "json", attempts: int = 1, **config: Any) -> Any:
    """A boto3 client that leaves validation to the broker, and by default does not retry."""
    variables = environment(endpoint, key)
    # botocore reads the environment of this process.
    for name in os.environ.keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables)
    retries = {"mode": "standard", "total_max_attempts": attempts}
    return _session(protocol).client(
        "sqs",
        endpoint_url=endpoint,
        aws_access_key_id=key.id,
        aws_secret_access_key=key.secret,
        config=Config(parameter_validation=False, retries=retries, **{"region_name": REGION} | config),
    )


def celery_broker(endpoint: str) -> str:
    variables = environment(endpoint)
    return "sqs://{AWS_ACCESS_KEY_ID}:{AWS_SECRET_ACCESS_KEY}@{}//".format(
        endpoint.removeprefix("http://"), **variables
    )


def run(endpoint: str, *command: str, cwd: Path) -> str:
    """Runs a client program to its end, and returns its stdout."""
    done = subprocess.run(command, env=environment(endpoint), cwd=cwd, capture_output=True, text=True, timeout=90)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_javascript(endpoint: str, source: str) -> str:
    """Runs a module beside the installed packages, so that its imports resolve."""
    return run(endpoint, "node", "--input-type=module", "--eval", source, cwd=tools())


@functools.cache
def _session(protocol: str) -> Any:
    session = botocore.session.get_session()
    if protocol == "query":
        session.get_component("data_loader").search_paths.insert(0, str(_unpack_query_model()))
    return boto3.Session(botocore_session=session)


def _unpack_query_model() -> Path:
    """Takes Amazon's description of the Query protocol from a botocore release that still used it."""
    name = "sqs/2012-11-05/service-2.json"
    with zipfile.ZipFile(next(tools().glob("botocore-*.whl"))) as wheel:
        model = json.loads(wheel.read(f"botocore/data/{name}"))
    # The one parameter that was added after that release.
    member = {"shape": "String", "locationName": "MessageSystemAttributeName"}
    model["shapes"]["SystemNames"] = {"type": "list", "member": member, "flattened": True}
    model["shapes"]["ReceiveMessageRequest"]["members"]["MessageSystemAttributeNames"] = {"shape": "SystemNames"}
    path = tools() / "query-model" / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(model))
    return tools() / "query-model"

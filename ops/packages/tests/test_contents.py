"""What the files of a release contain."""

import json
import re
import subprocess
import sys
import tarfile
import zipfile

import pytest

from support import FILES, ROOT, only_file

SERVER_WHEEL = "mortarmq_server-*-none-ma*.whl"


def from_wheel(pattern, suffix):
    with zipfile.ZipFile(only_file(pattern)) as wheel:
        (name,) = (name for name in wheel.namelist() if name.endswith(suffix))
        return wheel.read(name)


def from_tarball(pattern, suffix):
    with tarfile.open(only_file(pattern), "r|gz") as archive:
        return next(archive.extractfile(member).read() for member in archive if member.name.endswith(suffix))


def test_checksums_list_every_file():
    listed = {line.split()[1] for line in (FILES / "SHA256SUMS").read_text().splitlines()}
    assert listed == {file.name for file in FILES.glob("mortarmq*")}

    client = only_file("mortarmq-*-py3-none-any.whl").name
    assert client.replace("-py3-none-any.whl", ".tar.gz") in listed


def test_binary_packages_have_the_notices():
    name = "/THIRD-PARTY-NOTICES"
    notices = from_wheel(SERVER_WHEEL, name)
    assert from_tarball("mortarmq-server-[a-z]*.tgz", name) == notices
    assert from_tarball(f"mortarmq-*-{sys.platform}-*.tar.gz", name) == notices

    text = notices.decode()
    listed = re.findall(r"^  (\S+ v\S+) \(", text, re.M)
    assert {"raft", "ring", "tokio", "zstd-sys"} <= {crate.split()[0] for crate in listed}
    assert all(f"\n{crate}\n" in text for crate in listed), "a crate has no license text"
    assert "Meta Platforms" in text, "the notice of zstd's C sources is missing"
    assert "\nThe Rust standard library\n" in text

    for crate in re.findall(r'crate = "(\S+)", allow = \["MPL', (ROOT / "deny.toml").read_text()):
        assert f"`cargo info {crate}@" in text


def test_npm_packages_belong_together_and_run_no_script():
    launcher = json.loads(from_tarball("mortarmq-server-[0-9]*.tgz", "/package.json"))
    binary = json.loads(from_tarball("mortarmq-server-[a-z]*.tgz", "/package.json"))

    assert launcher["optionalDependencies"] == {binary["name"]: launcher["version"]}
    assert binary["name"] == f"mortarmq-server-{sys.platform}-{binary['cpu'][0]}"
    assert binary["os"] == [sys.platform]
    assert binary.get("libc") == (["glibc"] if sys.platform == "linux" else None)
    assert "scripts" not in launcher | binary


@pytest.mark.skipif(sys.platform != "linux", reason="auditwheel knows only Linux")
def test_wheel_has_a_true_tag():
    wheel = only_file(SERVER_WHEEL)
    report = json.loads(subprocess.check_output(["auditwheel", "show", "--json", wheel]))
    assert wheel.name.endswith(f"-{report['overall_tag']}.whl")
    assert not report["external_libs"]

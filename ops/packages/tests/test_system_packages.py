"""The tarball and the Debian package."""

import gzip
import shutil
import subprocess
import sys

import pytest

from support import only_file, section, wait_until_ready


def check_program(prefix):
    for name in (
        "man/man1/mortarmq.1.gz",
        "man/man1/mortarmq-serve.1.gz",
        "bash-completion/completions/mortarmq",
        "fish/vendor_completions.d/mortarmq.fish",
        "zsh/*/_mortarmq",
    ):
        (file,) = prefix.glob(f"share/{name}")
        assert file.stat().st_size > 0
    subprocess.run([prefix / "bin/mortarmq", "demo"], cwd=prefix, check=True)


def test_tarball_installs_and_upgrades_while_a_node_runs(project):
    prefix = project.directory / "local"
    (prefix / "bin").mkdir(parents=True)
    (commands,) = (block for block in section("docs/install.md", "Tarball and Debian package") if "tar " in block)
    commands = commands.replace("sudo ", "").replace("/usr/local", str(prefix))
    project.run(commands)

    (unpacked,) = project.directory.glob("mortarmq-*")
    expected = ["LICENSE", "README.md"]
    if sys.platform == "linux":
        expected += ["ops/mortarmq.service", "ops/mortarmq.sysusers", "ops/mortarmq-outbox.service"]
    assert all((unpacked / name).stat().st_size > 0 for name in expected)

    node = project.start("exec local/bin/mortarmq serve --data-dir data --disk-reserve-bytes 0", stdout=subprocess.PIPE)
    wait_until_ready(node)
    running = (prefix / "bin/mortarmq").stat().st_ino
    project.run(commands)
    assert (prefix / "bin/mortarmq").stat().st_ino != running
    node.terminate()
    assert node.wait(60) == 0

    check_program(prefix)


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("dpkg-deb"), reason="needs Linux and dpkg")
def test_debian_package(tmp_path):
    package, tree = only_file("mortarmq_*.deb"), tmp_path / "tree"
    subprocess.run(["lintian", "--allow-root", "--fail-on", "error", package], check=True)
    subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
    subprocess.run(["md5sum", "--check", "--strict", "--quiet", "DEBIAN/md5sums"], cwd=tree, check=True)

    for name in ("DEBIAN/postinst", "DEBIAN/prerm", "DEBIAN/postrm", "usr/lib/sysusers.d/mortarmq.conf"):
        assert (tree / name).stat().st_size > 0
    assert b"cargo info imbl@" in gzip.decompress((tree / "usr/share/doc/mortarmq/THIRD-PARTY-NOTICES.gz").read_bytes())
    assert "libc6 (>= " in (tree / "DEBIAN/control").read_text()
    assert "\nExecStart=/usr/bin/mortarmq " in (tree / "usr/lib/systemd/system/mortarmq.service").read_text()
    # dpkg would replace or delete configuration and data that the package owns.
    assert {entry.name for entry in tree.iterdir()} == {"DEBIAN", "usr"}

    check_program(tree / "usr")

"""Installs software by name and version. It stays in the build directory until its version changes."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
_STACKS = Path(os.environ["target"], "stacks")  # noqa: SIM112


def install_once(name: str, inputs: str, script: str, cwd: Path = ROOT) -> Path:
    """Runs a shell script that fills the directory `$1`, unless it has done so for the same inputs."""
    directory = _STACKS / name
    command = ["bash", "-euo", "pipefail", "-c"]
    arguments = [directory, script + inputs, *command, script, "-", directory]
    subprocess.run([*command, 'install_once "$@"', "-", *arguments], cwd=cwd, check=True)
    return directory


def runtime(package: str) -> Path:
    """The directory with the programs of a package of conda-forge, such as `nodejs=20.4.0`."""
    script = f'micromamba create -q -y -p "$1/env" --override-channels -c conda-forge {package}'
    return install_once(package.replace("=", "-"), "", script) / "env/bin"


def node_packages(directory: Path) -> Path:
    """A directory whose `node_modules` has the packages that `directory` locks."""
    lock = (directory / "package-lock.json").read_text()
    return install_once(directory.name, lock, 'install_node_packages "$1"', cwd=directory)

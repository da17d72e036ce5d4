"""Installs software by name and version. It stays in the build directory until its version changes."""

import os
import shlex
import subprocess
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]

# docs/reference/clients.md lists the versions that the stacks test.
PYTHON = "3.15.1"
OLDEST_NODE, NEWEST_NODE = "26.1.0", "26.10.0"

_STACKS = Path(os.environ["target"], "stacks")  # noqa: SIM112


def install_once(name: str, inputs: str, script: str, cwd: Path = ROOT) -> Path:
    """Runs a shell script that fills the directory `$1`, unless it has done so for the same inputs."""
    directory = _STACKS / name
    command = ["bash", "-euo", "pipefail", "-c"]
    arguments = [directory, script + inputs, *command, script, "-", directory]
    subprocess.run([*command, 'install_once "$@"', "-", *arguments], cwd=cwd, check=True)
    return directory


def runtime(package: str) -> Path:
    """The directory with the programs of a package of conda-forge, such as `nodejs=20.5.1`."""
    script = f'micromamba create -q -y -p "$1/env" --override-channels -c conda-forge {package}'
    return install_once(package.replace("=", "-"), "", script) / "env/bin"


def python_with(name: str, *arguments: str) -> Path:
    """The interpreter of a virtual environment. The arguments go to `pip install`, in the root of the repository."""
    python = shlex.quote(str(runtime(f"python={PYTHON}") / "python"))
    script = f'{python} -m venv "$1" && "$1/bin/pip" install --quiet --no-compile {shlex.join(arguments)}'
    lists = "".join((ROOT / it).read_text() for it in arguments if it.endswith(".txt"))
    return install_once(name, lists, script) / "bin/python"


def python_stack(name: str, *packages: str) -> Path:
    """The interpreter of a virtual environment with these packages and the client's dependencies."""
    dependencies = tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]["dependencies"]
    return python_with(name, "--constraint", "tests/stacks/constraints.txt", *dependencies, *packages)


def node_packages(directory: Path) -> Path:
    """A directory whose `node_modules` has the packages that `directory` locks."""
    lock = (directory / "package-lock.json").read_text()
    return install_once(directory.name, lock, 'install_node_packages "$1"', cwd=directory)

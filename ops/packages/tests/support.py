"""The files under test, the examples of the manual, and waiting for processes."""

import os
import re
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).parents[3]
FILES = Path(os.environ["FILES"])


def only_file(pattern):
    (file,) = FILES.glob(pattern)
    return file


def blocks(text, language):
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.M | re.S)


def section(page, heading):
    """The shell commands below a heading."""
    text = re.split(r"^#{2,} ", (ROOT / page).read_text(), flags=re.M)
    (found,) = (part for part in text if part.startswith(f"{heading}\n"))
    return blocks(found, "sh")


def save_examples(page, language, directory):
    """Saves the examples that start with a file's name in a comment."""
    for example in blocks((ROOT / page).read_text(), language):
        if named := re.match(r"(?:#|//) (\w+\.\w+)\n", example):
            (directory / named[1]).write_text(example)


def until(condition, timeout=60):
    deadline = time.monotonic() + timeout
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.05)


def brokers(directory):
    """The running brokers whose binary is below the directory."""
    listing = subprocess.run(["ps", "-A", "-ww", "-o", "args="], stdout=subprocess.PIPE, text=True, check=True).stdout
    return [line for line in listing.splitlines() if line.startswith(str(directory)) and "/mortarmq serve" in line]


def wait_until_ready(node):
    assert "ready\n" in iter(node.stdout.readline, ""), "the node ended before it was ready"

"""Reads the cases. Their file describes its format."""

import re
from pathlib import Path
from typing import NamedTuple

TABLE = Path(__file__).parents[4] / "tests/clients/dispatcher-cases.txt"
UNITS = {"": 1, "h": 3600, "d": 86_400}
WINDOW = 0.5


class Row(NamedTuple):
    line: str
    start: float
    end: float
    events: list[str]
    expected: list[str]


def read_cases():
    """Yields the name, the settings and the rows of each case."""
    text = re.sub(r"(?m)^#.*\n", "", TABLE.read_text())
    defaults, *cases = re.split(r"(?m)^case ", text)
    for case in cases:
        title, *lines = case.strip().splitlines()
        name, _, own = title.partition(" | ")
        settings = split_options(f"{defaults} {own}")[1]
        if settings.pop("only", "python") == "python":
            yield name, {key: seconds(value) for key, value in settings.items()}, [parse_row(it) for it in lines]


def parse_row(line):
    start, end, events, expected = re.fullmatch(r" +(\S+?)(?:\.\.(\S+))? (.*)->(.*)", line).groups()
    return Row(line, seconds(start), seconds(end) if end else seconds(start) + WINDOW, expand(events), expand(expected))


def seconds(text):
    return sum(float(term.rstrip("hd")) * UNITS[term.lstrip("0123456789.")] for term in text.split("+"))


def expand(text):
    items = []
    for item in filter(None, map(str.strip, text.split(","))):
        verb, subjects, rest = [*item.split(" ", 2), "", ""][:3]
        if numbers := re.fullmatch(r"(\D*)(\d+)\.\.(\d+)", subjects):
            subjects = "/".join(f"{numbers[1]}{it}" for it in range(int(numbers[2]), int(numbers[3]) + 1))
        items += [f"{verb} {subject} {rest}".strip() for subject in subjects.split("/")]
    return items


def split_options(text):
    words = text.split()
    return [it for it in words if "=" not in it], dict(it.split("=") for it in words if "=" in it)

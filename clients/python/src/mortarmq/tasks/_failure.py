"""The error text of a failed attempt."""

import re
import traceback

TEXT_BYTES_MAX = 4096
"""The broker's limit on an error text."""
_SUMMARY_BYTES_MAX = 500
"""The header of a dead letter keeps little more."""
_FRAME_LIMITS = (None, -20, -10, -5, -2, -1)
_PART_BYTES_MAX = 1000
_CONTROLS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")
"""The control characters except the tab, and those that change the direction of text."""
_CUT = "[...]\n"


def describe(error: BaseException) -> str:
    """The line `ErrorType: message`, then the stack trace with its causes. A long one loses its outer frames first."""
    summary = summarize(error)
    budget = TEXT_BYTES_MAX - len(f"{summary}\n{_CUT}".encode())

    for limit in _FRAME_LIMITS:
        parts = traceback.format_exception(error, limit=limit)
        trace = "".join(_start_of(part, _PART_BYTES_MAX).rstrip("\n") + "\n" for part in parts).rstrip().encode()
        if len(trace) <= budget:
            break
    return f"{summary}\n{_CUT if limit else ''}{trace[-budget:].decode(errors='ignore')}"


def summarize(error: BaseException) -> str:
    """One line, in which the type has its module unless it is built in."""
    name = name_of_type(error)
    try:
        text = escape_controls(" ".join(str(error).splitlines()))
    except BaseException:
        text = "(the exception cannot be printed)"
    return _start_of(f"{name}: {text}" if text else name, _SUMMARY_BYTES_MAX)


def name_of_type(error: BaseException) -> str:
    return f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")


def escape_controls(line: str) -> str:
    """Makes a line harmless for a terminal. The text of an error can have a part of a job's arguments."""
    return _CONTROLS.sub(lambda match: _escape(ord(match[0])), line)


def _escape(code: int) -> str:
    return f"\\x{code:02x}" if code <= 0xFF else f"\\u{code:04x}"


def _start_of(text: str, size: int) -> str:
    return text[:size].encode(errors="replace")[:size].decode(errors="ignore")

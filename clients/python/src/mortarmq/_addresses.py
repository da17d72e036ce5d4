"""Connects to the first address of a host that answers (RFC 8305). asyncio's own loop can, but uvloop cannot."""

import asyncio
import itertools
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

_NEXT_ADDRESS_DELAY = 0.25


class _Closable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=_Closable)


async def connect_to_any(host: str, connect: Callable[[str], Coroutine[Any, Any, C]]) -> C:
    """Tries the next address as soon as one fails or is slow, and closes every connection but the first."""
    if ":" in host or host.replace(".", "").isdecimal():
        return await connect(host)

    untried = await _resolve(host)
    attempts: set[asyncio.Task[C]] = set()
    failures: list[BaseException] = []
    try:
        while untried or attempts:
            if untried:
                attempts.add(asyncio.create_task(connect(untried.pop(0))))
            delay = _NEXT_ADDRESS_DELAY if untried else None
            ended, _ = await asyncio.wait(attempts, timeout=delay, return_when=asyncio.FIRST_COMPLETED)

            for attempt in ended:
                attempts.remove(attempt)
                failure = attempt.exception()
                # A TLS error comes from a server that has answered, and says more than any other address could.
                if not failure or isinstance(failure, ssl.SSLError):
                    return attempt.result()
                failures.append(failure)
    finally:
        for attempt in attempts:
            attempt.cancel()
            attempt.add_done_callback(_discard)
    raise failures[0]


async def _resolve(host: str) -> list[str]:
    """The families alternate, so that a broken one costs a single delay."""
    by_family: dict[int, list[str]] = {}
    for family, *_, target in await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM):
        scope = f"%{target[3]}" if len(target) == 4 and target[3] else ""
        by_family.setdefault(family, []).append(f"{target[0]}{scope}")
    return [address for turn in itertools.zip_longest(*by_family.values()) for address in turn if address]


def _discard(attempt: asyncio.Task[C]) -> None:
    if not attempt.cancelled() and not attempt.exception():
        attempt.result().close()

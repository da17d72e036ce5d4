"""Stores, which keep large and personal values of jobs out of the broker."""

import asyncio
import os
import secrets
import shutil
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ._storage import Storage


class Store(Protocol):
    """Every producer and worker of an app must reach the same one. Any thread may call its methods, which block."""

    def put(self, path: str, data: bytes, /) -> object:
        """Returns when the data is durable. A path always gets the same data, so a repeat is harmless."""

    def get(self, path: str, /) -> bytes | None:
        """Returns `None` only if the path does not exist, which kills the job. An exception is retried."""

    def erase(self, prefix: str, /) -> object:
        """Deletes every path with this prefix, which ends with a slash."""


class DirectoryStore:
    """A `Store` in a directory, such as a volume that all machines mount."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        # A job may change the working directory.
        self._root = Path(path).absolute()

    def __repr__(self) -> str:
        return f"DirectoryStore({str(self._root)!r})"

    def put(self, path: str, data: bytes, /) -> None:
        file = self._locate(path)
        existing = next(it for it in (self._root, *self._root.parents) if it.exists())
        file.parent.mkdir(parents=True, exist_ok=True)

        # It is beside the file, so that `erase` also removes what a crash has left.
        unfinished = file.with_name(f".{secrets.token_hex(8)}")
        try:
            with unfinished.open("xb") as stream:
                stream.write(data)
                stream.flush()
                os.fsync(stream.fileno())
            unfinished.replace(file)
        finally:
            unfinished.unlink(missing_ok=True)

        # Another process may have created a directory, and not have synced it yet.
        for directory in file.parents[: file.parents.index(existing) + 1]:
            _sync(directory)

    def get(self, path: str, /) -> bytes | None:
        with suppress(FileNotFoundError):
            return self._locate(path).read_bytes()
        self._check_root()
        return None

    def erase(self, prefix: str, /) -> None:
        directory = self._locate(prefix.removesuffix("/"))
        with suppress(FileNotFoundError):
            shutil.rmtree(directory)
            _sync(directory.parent)
        self._check_root()

    def _check_root(self) -> None:
        """No erasure removes the root, so without it, a missing value may still exist."""
        if not self._root.is_dir():
            remedy = "mount its volume, or create it if nothing was ever stored"
            raise FileNotFoundError(f"the directory {self._root} is absent; {remedy}")

    def _locate(self, path: str) -> Path:
        if "\\" in path or any(it in ("", ".", "..") for it in path.split("/")):
            raise ValueError(f"{path!r} is no path inside the store")
        return self._root / path


class AppStore:
    """The values that one app has in its store."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def erase(self, *, key: str) -> None:
        """Deletes the stored values of this key's jobs and schedules. End those first, since a job can add more."""
        self._storage.erase(key)

    async def aerase(self, *, key: str) -> None:
        await asyncio.to_thread(self._storage.erase, key)


def _sync(directory: Path) -> None:
    # Windows cannot open a directory.
    if os.name != "nt":
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

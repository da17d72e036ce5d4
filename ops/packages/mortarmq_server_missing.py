"""The command `mortarmq` on a platform for which no wheel has a binary."""

import platform
import sys


def main() -> None:
    system = f"{sys.platform}-{platform.machine()}"
    if sys.platform == "linux":
        library, version = platform.libc_ver()
        system += f" with glibc {version}" if library == "glibc" else " without glibc"

    sys.exit(
        f"error: mortarmq-server has no binary for {system}. Build the broker as docs/install.md in MortarMQ's "
        "repository describes, and set MORTARMQ_BINARY to its path. Or run it in a container, and set MORTARMQ_URL."
    )

"""Writes a directory to standard output as a tar archive that does not depend on the builder or the time.

The `tar` of macOS has no options for that.
"""

import os
import sys
import tarfile
from pathlib import Path


def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.mtime = int(os.environ["SOURCE_DATE_EPOCH"])
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


if __name__ == "__main__":
    directory = Path(sys.argv[1])
    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
        archive.add(directory, directory.name, filter=normalize)

"""Prints the notices of all code that the binary links on this platform. Run it in the root of the repository."""

import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import Any

type Crate = dict[str, Any]

NOTICE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)\b(?!.*\.(rs|yml)$)", re.IGNORECASE)
RULE = "=" * 100

INTRODUCTION = """\
Third-party notices

MortarMQ is licensed under the Apache License 2.0. Its binary contains the software that is listed here.

The crates are unmodified, and the source of each is in the registry crates.io under its name and version.
That includes the source code that the Mozilla Public License 2.0 covers:
"""


def output(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout


def linked_crates() -> list[Crate]:
    # `cargo metadata` unifies the features of the whole workspace. Only `cargo tree` knows those of the binary.
    tree = output("cargo", "tree", "--locked", "--package=mortarmq", "--edges=normal", "--prefix=none")
    # OpenSSL itself is linked too, but its source and license come with a build dependency.
    tree += output("cargo", "tree", "--locked", "--package=openssl-src", "--depth=0")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}

    host = output("rustc", "--print=host-tuple").strip()
    workspace = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={host}"))
    return [crate for crate in workspace["packages"] if crate["source"] and tuple(title(crate).split()) in linked]


def title(crate: Crate) -> str:
    return f"{crate['name']} v{crate['version']}"


def crate_notices(crate: Crate, rust_documents: Path) -> list[str]:
    # The other licenses in this crate are those of build scripts, which the binary does not contain.
    if crate["name"] == "openssl-src":
        text = Path(crate["manifest_path"]).with_name("openssl").joinpath("LICENSE.txt").read_text("utf-8")
        return [f"OpenSSL: Copyright The OpenSSL Project Authors, Eric A. Young and Tim J. Hudson\n{text}"]

    # Subdirectories have the licenses of bundled code, such as the C sources of zstd.
    files = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
    found = [file.read_text("utf-8", "replace") for file in files if NOTICE_NAME.match(file.name) and file.is_file()]
    if found:
        return found

    # A crate that was published without its license file gets the standard text of a license that it offers.
    offered = re.split(r" OR |/", crate["license"] or "")
    for name in ("Apache-2.0", "MIT"):
        if name in offered:
            holders = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
            text = (rust_documents / "licenses" / f"{name}.txt").read_text("utf-8")
            return [text.replace("<year> <copyright holders>", holders)]
    sys.exit(f"error: {title(crate)} has no license file, and {__file__} has no text for {crate['license']!r}")


def toolchain_notices(rust_documents: Path) -> Iterator[tuple[str, str]]:
    page = (rust_documents / "COPYRIGHT-library.html").read_text("utf-8")
    text = html.unescape(re.sub(r"<[^>]*>", "", page))
    yield "The Rust standard library", re.sub(r"\n\s*\n", "\n\n", text)

    if sys.platform == "linux":
        zig = Path(str(metadata.distribution("ziglang").locate_file("ziglang")))
        yield "The runtime library of Zig, if Zig linked the binary", (zig / "LICENSE").read_text("utf-8")
        yield "libunwind, if Zig linked the binary", (zig / "lib/libunwind/LICENSE.TXT").read_text("utf-8")


def main() -> None:
    rust_documents = Path(output("rustc", "--print=sysroot").strip(), "share/doc/rust")
    if not (rust_documents / "COPYRIGHT-library.html").exists():
        sys.exit(f"error: {rust_documents} lacks the notices of the standard library; install Rust with rustup")

    crates = linked_crates()
    owners_by_text: dict[str, set[str]] = defaultdict(set)
    for crate in crates:
        for text in crate_notices(crate, rust_documents):
            owners_by_text[text.strip("\n")].add(title(crate))
    for owner, text in toolchain_notices(rust_documents):
        owners_by_text[text.strip("\n")].add(owner)

    lines = [INTRODUCTION]
    for crate in crates:
        if "MPL" in (crate["license"] or ""):
            lines.append(f"  {title(crate)}: `cargo info {crate['name']}@{crate['version']}`, or {crate['repository']}")

    lines.append("\nAll crates, with their licenses and repositories:\n")
    lines += [f"  {title(crate)} ({crate['license']}) {crate['repository'] or ''}".rstrip() for crate in crates]
    for text, owners in owners_by_text.items():
        lines += ["", RULE, *sorted(owners), RULE, "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main()

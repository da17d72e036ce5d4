"""The part of S3 that the manual's store uses, in memory and on loopback."""

import itertools
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

_PAGE = 2
"""So that a short list already has several pages."""


class S3(ThreadingHTTPServer):
    """Its buckets have versioning."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.versions: dict[tuple[str, str], bytes | None] = {}
        """By `BUCKET/KEY` and id, the oldest first. `None` is a delete marker."""
        self.ids = map(str, itertools.count())

    def variables(self, directory: Path) -> dict[str, str]:
        """They keep an AWS client from any other endpoint, and from the credentials of the user."""
        return {
            **dict.fromkeys(["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"], f"http://127.0.0.1:{self.server_port}"),
            **dict.fromkeys(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], "dummy"),
            **dict.fromkeys(["AWS_REGION", "AWS_DEFAULT_REGION"], "us-east-1"),
            **dict.fromkeys(["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"], str(directory / "absent")),
            "AWS_EC2_METADATA_DISABLED": "true",
            "no_proxy": "*",
        }


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: S3

    @property
    def key(self) -> str:
        return unquote(urlsplit(self.path).path).strip("/")

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.path).query))

    def do_PUT(self) -> None:
        self.server.versions[self.key, next(self.server.ids)] = self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200)

    def do_DELETE(self) -> None:
        if version := self.query.get("versionId"):
            self.server.versions.pop((self.key, version), None)
        else:
            self.server.versions[self.key, next(self.server.ids)] = None
        self.respond(204)

    def do_GET(self) -> None:
        latest = {path: data for (path, _), data in self.server.versions.copy().items()}
        if "/" not in self.key:
            self.respond(200, self.listing().encode())
        elif (data := latest.get(self.key)) is not None:
            self.respond(200, data)
        else:
            self.respond(404, b"<Error><Code>NoSuchKey</Code></Error>")

    def listing(self) -> str:
        """The first page of the versions."""
        parts = []
        for (path, version), data in self.server.versions.copy().items():
            if path.startswith(f"{self.key}/{self.query['prefix']}"):
                tag = "DeleteMarker" if data is None else "Version"
                parts.append(f"<{tag}><Key>{path.partition('/')[2]}</Key><VersionId>{version}</VersionId></{tag}>")

        is_truncated = f"<IsTruncated>{'true' if parts[_PAGE:] else 'false'}</IsTruncated>"
        return f"<ListVersionsResult>{is_truncated}{''.join(parts[:_PAGE])}</ListVersionsResult>"

    def respond(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def running_s3() -> Iterator[S3]:
    with S3() as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()

"""The part of S3 that the manual's store uses, in memory and on loopback."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

_PAGE = 2
"""So that a short list already has several pages."""


class S3(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects: dict[str, bytes] = {}
        """By `BUCKET/KEY`."""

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

    def do_PUT(self) -> None:
        self.server.objects[self.key] = self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200)

    def do_DELETE(self) -> None:
        self.server.objects.pop(self.key, None)
        self.respond(204)

    def do_GET(self) -> None:
        if "/" not in self.key:
            self.respond(200, self.listing().encode())
        elif self.key in self.server.objects:
            self.respond(200, self.server.objects[self.key])
        else:
            self.respond(404, b"<Error><Code>NoSuchKey</Code></Error>")

    def listing(self) -> str:
        query = dict(parse_qsl(urlsplit(self.path).query))
        keys = sorted(it.partition("/")[2] for it in self.server.objects if it.startswith(f"{self.key}/"))
        keys = [it for it in keys if it.startswith(query["prefix"]) and it > query.get("continuation-token", "")]

        parts = [f"<Contents><Key>{key}</Key></Contents>" for key in keys[:_PAGE]]
        if keys[_PAGE:]:
            token = f"<NextContinuationToken>{keys[_PAGE - 1]}</NextContinuationToken>"
            parts.append(f"<IsTruncated>true</IsTruncated>{token}")
        return f"<ListBucketResult>{''.join(parts)}</ListBucketResult>"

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

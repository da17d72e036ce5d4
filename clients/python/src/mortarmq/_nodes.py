"""The addresses of the nodes, and the settings of the connections to them."""

import ipaddress
import os
import re
import ssl
from base64 import b64encode
from collections.abc import Sequence
from urllib.parse import urlsplit

from ._http import parse_url
from ._outage import OutageLog

DEFAULT_URL = "http://127.0.0.1:7191"


class Nodes:
    """The configuration of a client, and the node that it currently uses."""

    def __init__(
        self,
        urls: str | Sequence[str] | None,
        token: str | None,
        auth: tuple[str, str] | None,
        tls_ca: str | os.PathLike[str] | ssl.SSLContext | None,
        timeout: float,
    ) -> None:
        if urls is None:
            urls = os.environ.get("MORTARMQ_URL") or DEFAULT_URL
        listed = urls.split(",") if isinstance(urls, str) else urls
        self.urls = list(dict.fromkeys(_base_url(url.strip()) for url in listed if url.strip()))
        if not self.urls:
            raise ValueError("urls is empty: pass the URL of at least one node")
        if not timeout > 0:
            raise ValueError(f"timeout must be a positive number of seconds, not {timeout}")
        self.timeout = timeout
        self.current = self.urls[0]
        self.has_connected = False
        """Whether a request has succeeded, which proves that the URLs lead to a broker."""
        self.outage = OutageLog(len(self.urls))
        # The broker takes `X-Narad-Client` as proof that no web page sent the request.
        self.headers = {"X-Narad-Client": "mortarmq-python", "Content-Type": "application/json"}
        self.headers |= _authorization(token, auth)
        self.tls_ca = os.environ.get("MORTARMQ_TLS_CA") if tls_ca is None else tls_ca
        if self.tls_ca and (plain := [url for url in self.urls if url.startswith("http:")]):
            source = "MORTARMQ_TLS_CA" if tls_ca is None else "tls_ca"
            problem = f"{source} is set, but {plain[0]} would send everything without encryption"
            raise ValueError(f'{problem}; write https{plain[0].removeprefix("http")}, or pass `tls_ca=""`')
        self.tls = _tls_context(self.tls_ca, self.urls)

    def is_private(self) -> bool:
        """Whether the broker is on this host and needs no credentials, as that of one developer."""
        hosts = (urlsplit(url).hostname or "" for url in self.urls)
        return "Authorization" not in self.headers and all(map(_is_this_host, hosts))

    def fail_over(self, failed: str) -> None:
        """Moves to the next node, unless a concurrent request has done so."""
        if self.current == failed:
            self.current = self.urls[(self.urls.index(failed) + 1) % len(self.urls)]


def _is_this_host(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rpartition(".")[2] == "localhost"
    return address.is_loopback or address.is_unspecified


def _base_url(text: str) -> str:
    if "@" in text:
        raise ValueError("a URL must not contain credentials: pass `token` or `auth`")
    try:
        is_valid = parse_url(text) and "?" not in text and "#" not in text
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError(f"{text!r} is not the URL of a node, such as http://127.0.0.1:7191")

    scheme, _, rest = text.partition(":")
    return f"{scheme.lower()}:{rest}".rstrip("/")


def _authorization(token: str | None, auth: tuple[str, str] | None) -> dict[str, str]:
    if auth is not None:
        if token is not None:
            raise ValueError("pass `token` or `auth`, not both")
        user, password = auth
        return {"Authorization": "Basic " + b64encode(f"{user}:{password}".encode()).decode()}
    # A token that is read from a file often ends in a line break.
    token = (os.environ.get("MORTARMQ_TOKEN", "") if token is None else token).strip()
    if not re.fullmatch(r"[ -~]*", token):
        raise ValueError("the token has a character that is not printable ASCII")
    return {"Authorization": f"Bearer {token}"} if token else {}


def _tls_context(tls_ca: str | os.PathLike[str] | ssl.SSLContext | None, urls: list[str]) -> ssl.SSLContext:
    if isinstance(tls_ca, ssl.SSLContext):
        return tls_ca
    if not any(url.startswith("https:") for url in urls):
        # This context trusts nobody, and saves the time that it takes to load the system's certificates.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        return ssl.create_default_context(cafile=os.path.expanduser(tls_ca) if tls_ca else None)
    except OSError as error:
        raise ValueError(f"cannot read the CA certificate {str(tls_ca)!r}: {error}") from error

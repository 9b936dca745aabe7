"""How requests reach the nodes: directly, through a proxy or a gateway, or on the program's own transport.

No error here shows a password or the value of a header.
"""

from __future__ import annotations

import base64
import functools
import re
import ssl
import stat
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from ._background import warn
from ._secret import Secret, find_signal_handler, frames_of
from ._settings import PADDING, load_client_certificate, tls_context

OWN_HEADERS = (
    *("host", "content-length", "content-type", "transfer-encoding", "connection"),
    *("palisade-timeout-ms", "palisade-nonce"),
)


class Proxy(NamedTuple):
    host: str
    port: int
    login: dict[str, str]  # The header with the user and the password, if there are any.


class Tls:
    """Gives the context for https. `pem` is the content of `ca`, if that is not a CA file but the saved login."""

    def __init__(
        self,
        is_needed: bool,
        ca: str | Path | None,
        pem: bytes | None,
        certificate: str | Path | None,
        key: str | Path | None,
    ) -> None:
        if key and not certificate:
            raise ValueError("key needs a certificate: name its file with certificate=...")
        # Keep what was read. A file may be a pipe, or a forked worker may not be allowed to read it.
        read = functools.cache(Path.read_bytes)

        # When gevent patches, it replaces the class, and contexts of the old class stop working.
        @functools.lru_cache(maxsize=2)
        def make_context(_class: type, authorities: bytes) -> ssl.SSLContext:
            context = tls_context(ca, authorities)
            if certificate:
                load_client_certificate(context, Path(certificate), Path(key or certificate), read)
            return context

        self.ca, self.authorities, self._make_context = ca, pem or b"", make_context
        self._ca_file: Path | None = None
        if is_needed or certificate:
            if ca and pem is None:
                self.authorities = Path(ca).read_bytes()
                self._ca_file = Path(ca).absolute()  # The program may change its directory.
            self.context()

    def context(self) -> ssl.SSLContext:
        return self._make_context(ssl.SSLContext, self.authorities)

    def reload(self) -> None:
        """Reads the CA file again, unless it is a pipe. If the file is unusable, the previous CAs stay."""
        try:
            if self._ca_file and stat.S_ISREG(self._ca_file.stat().st_mode):
                authorities = self._ca_file.read_bytes()
                self._make_context(ssl.SSLContext, authorities)
                self.authorities = authorities
        except (OSError, ValueError) as error:
            if find_signal_handler(frames_of(error)) is not None:
                raise
            warn("the CA file cannot be read again: %s", error)


@dataclass(repr=False)
class Route:
    """The checked options of a client, which `BaseClient` explains."""

    tls: Tls
    proxy: Proxy | None
    headers: dict[str, str]
    path_prefix: str
    transport: object


def parse_proxy(url: str | None) -> Proxy | None:
    if url is not None and not isinstance(url, str):
        raise TypeError(f"proxy must be a string, not {type(url).__name__}")
    url = (url or "").strip(PADDING)
    if not url:
        return None
    try:
        parts = urlsplit(url)
        has_more = parts.path.strip("/") or parts.query or parts.fragment or re.search(r"[\0- \x7f]", url)
        if parts.scheme == "http" and parts.hostname and parts.port != 0 and not has_more:
            secret = base64.b64encode(unquote(f"{parts.username}:{parts.password or ''}").encode()).decode()
            login: dict[str, str] = {} if parts.username is None else {"proxy-authorization": Secret(f"Basic {secret}")}
            return Proxy(parts.hostname, parts.port or 80, login)
    except ValueError:
        pass  # Hide this error, because its message could quote the password.
    raise ValueError("proxy: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")


def check_headers(headers: Mapping[str, str] | None, has_token: bool) -> dict[str, str]:
    """Returns the headers with their names in lower case."""
    if headers is not None and not isinstance(headers, Mapping):
        raise TypeError(f"headers must be a dict, not {type(headers).__name__}")
    checked: dict[str, str] = {}
    for name, value in (headers or {}).items():
        if not isinstance(name, str) or not re.fullmatch(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+", name):
            # Leave out the name, because it may be a whole line with a value.
            raise ValueError("headers: a name is empty, or has characters that the name of a header cannot have")
        if name.lower() in OWN_HEADERS:
            raise ValueError(f"headers: the client sets {name} itself")
        if name.lower() == "authorization" and has_token:
            raise ValueError(f"headers: the client needs {name} for its access token")
        if name.lower() in checked:
            raise ValueError(f"headers: {name} is there twice")
        if not isinstance(value, str) or not re.fullmatch(r"[\t -~]*", value):
            raise ValueError(f"headers: the value of {name} must be a string of printable ASCII characters")
        checked[name.lower()] = Secret(value.strip())
    return checked


def parse_path_prefix(prefix: str | None) -> str:
    """Returns "", or a path that begins with a slash and does not end with one."""
    if prefix is not None and not isinstance(prefix, str):
        raise TypeError(f"path_prefix must be a string, not {type(prefix).__name__}")
    if not prefix or prefix == "/":
        return ""
    path = prefix.removeprefix("/").removesuffix("/")
    if re.search("[?# ]", path) or not path.isprintable():
        raise ValueError("path_prefix cannot have ?, #, spaces or control characters; expected a path such as /locks")
    if any(unquote(segment) in ("", ".", "..") for segment in path.split("/")):
        raise ValueError("path_prefix cannot have an empty segment, . or ..; expected a path such as /locks")
    return "/" + quote(path, safe="/%:@!$&'()*+,;=")

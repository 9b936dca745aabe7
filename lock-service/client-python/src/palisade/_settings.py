"""Reads what people configure, in the forms in which they type and save it. tests/support/inputs lists these forms."""

from __future__ import annotations

import base64
import codecs
import contextlib
import ipaddress
import re
import ssl
import string
import tempfile
import textwrap
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from ._secret import Secret

HTTP_PORT = 7101
# The ports to try for https without a port. 443 comes first, because https usually goes through a proxy or a load
# balancer. The node's own port comes second.
HTTPS_PORTS = (443, HTTP_PORT)
# What editors, shells and `docker --env-file` leave around a value.
PADDING = string.whitespace + "\"'\ufeff\u00a0"
ENDPOINT_FORM = "expected http://HOST:PORT or https://HOST:PORT"
MAX_FILE_BYTES = 16 << 20


class Endpoint(NamedTuple):
    """Where a node or a load balancer serves the HTTP API. The ports are tried in turn."""

    is_https: bool
    host: str
    ports: tuple[int, ...]
    # False until `choose_schemes` if it was written as HOST or HOST:PORT.
    has_scheme: bool = True

    def matches(self, saved: Endpoint) -> bool:
        if self.has_scheme and saved.has_scheme:
            return self == saved
        return (self.host, self.ports[0]) == (saved.host, saved.ports[0])

    def __str__(self) -> str:
        return f"{'https' if self.is_https else 'http'}://{self.authority}"

    @property
    def authority(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.ports == HTTPS_PORTS else f"{host}:{self.ports[0]}"


def parse_endpoints(urls: str | Iterable[str]) -> list[Endpoint]:
    """Reads a list of endpoints, or one string in which commas, semicolons or spaces separate the endpoints."""
    items = list(urls) if isinstance(urls, Iterable) and not isinstance(urls, str) else [urls]
    if not all(isinstance(each, str) for each in items):
        raise TypeError('urls must be a string or a list of strings, such as "http://HOST:PORT"')
    text = ",".join(items)
    # Check before splitting, because a password can contain a separator. The error must show no part of it.
    if re.search(r"@|\?[^,;\s]", text):
        raise ValueError(f"an endpoint must not have a user, password or query: {ENDPOINT_FORM}")
    found = [_parse_endpoint(url) for url in re.split(f"[,;{PADDING}]+", text) if url]
    if not found:
        raise ValueError("no endpoints: name at least one node as http://HOST:PORT")
    return found


def _parse_endpoint(url: str) -> Endpoint:
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ValueError(f"{url!r} is not an endpoint ({error}): {ENDPOINT_FORM}") from None
    if parts.scheme not in ("http", "https") or not host or port == 0:
        raise ValueError(f"{url!r} is not an endpoint: {ENDPOINT_FORM}")
    if parts.path.strip("/") or parts.fragment:
        raise ValueError(f"{url!r} has more than a host and a port: {ENDPOINT_FORM}")
    is_https = parts.scheme == "https"
    return Endpoint(is_https, host, (port,) if port else HTTPS_PORTS if is_https else (HTTP_PORT,), "://" in url)


def choose_schemes(
    endpoints: list[Endpoint], saved: list[Endpoint], *, has_ca: bool, has_token: bool, has_proxy: bool
) -> list[Endpoint]:
    """Completes the endpoints, and drops duplicates. An access token leaves the machine unencrypted only on request."""

    def is_https(endpoint: Endpoint) -> bool:
        if has_ca:
            return True
        if same := [it for it in saved if it.has_scheme and endpoint.matches(it)]:
            return any(it.is_https for it in same)
        if has_token and (has_proxy or not _is_loopback(endpoint.host)):
            raise ValueError(
                f"endpoint `{endpoint.authority}` has no scheme: write https://{endpoint.authority}, "
                f"or http://{endpoint.authority} to send the access token unencrypted"
            )
        return False

    return list(dict.fromkeys(it if it.has_scheme else Endpoint(is_https(it), it.host, it.ports) for it in endpoints))


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.IPv4Address(host).is_loopback
    except ValueError:
        return host in ("localhost", "::1")


def read_bytes(file: Path) -> bytes:
    """Reads a file. Fails if it is too long or has no end, such as /dev/zero."""
    content = bytearray()
    with file.open("rb") as stream:
        while part := stream.read(1 << 16):
            content += part
            if len(content) > MAX_FILE_BYTES:
                raise ValueError(f"{file} is longer than 16 MiB")
    return bytes(content)


def decode(content: bytes) -> str:
    """Decodes a text file. It also accepts a byte-order mark and UTF-16, which some editors write."""
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig")


class Credentials:
    """The access token, as the value of the header `authorization`.

    A file is read again for each request, because it may be replaced.
    """

    def __init__(self, token: str | Path | None) -> None:
        # `Path("")`, which an empty environment variable produces, means that there is no file.
        self._file = token if isinstance(token, Path) and token != Path() else None
        # Whether the access token may be replaced while a call waits.
        self.has_file = self._file is not None
        given = token.strip(PADDING) if isinstance(token, str) else ""
        self._headers = [_read_file(self._file) if self._file else _authorization(given, "token") if given else ""]

    def headers(self) -> list[str]:
        """Returns the headers of the newest access token and of the previous one.

        While an access token is being replaced, some nodes know only one of the two.
        """
        if self._file:
            with contextlib.suppress(OSError, ValueError):  # The file is probably being replaced.
                newest = _read_file(self._file)
                if newest != self._headers[0]:
                    self._headers = [newest, self._headers[0]]
        return self._headers


def _read_file(file: Path) -> str:
    content = read_bytes(file)
    with contextlib.suppress(UnicodeDecodeError):
        return _authorization(decode(content).strip(PADDING), str(file))
    raise ValueError(f"{file} has no access token: it is not a text file")


def _authorization(token: str, source: str) -> str:
    if not re.fullmatch("(?!bearer )[ -~]+", token, re.IGNORECASE):
        raise ValueError(f"{source} has no access token: it is empty, or has invalid characters")
    return Secret(f"Bearer {token}")


def tls_context(ca: str | Path | None, content: bytes) -> ssl.SSLContext:
    """Returns a context that trusts the CAs in the `content` of the file `ca`, or else those of the machine."""
    if not ca:
        return ssl.create_default_context()
    try:
        context = ssl.create_default_context(cadata=_read_certificates(content) or b" ")
    except ValueError, ssl.SSLError:
        raise ValueError(f"ca: {ca} has no certificate, or a corrupt one; expected PEM") from None
    # This default flag rejects many CAs that were made with openssl's defaults.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Trust every certificate in the file, even the certificate of a node.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _pem_text(content: bytes) -> str:
    """Decodes a PEM file.

    Line breaks may be missing or written as `\\n`. Comments may be in any encoding, and the file may be in UTF-16.
    """
    text = re.sub(rb"[\0\x80-\xff]", b"", content).decode().replace("\\r", "").replace("\\n", "\n")
    lines = text.strip().splitlines()
    # Skip certificates that are commented out. If all line breaks were lost, a comment does not reach to the end.
    if len(lines) > 1:
        lines = [line for line in lines if not re.match(r"\s*(#|;|//).*-----BEGIN", line)]
    return "\n".join(lines)


def _read_certificates(content: bytes) -> bytes:
    """Returns the certificates in DER, one after another."""
    if content.startswith(b"\x30") and b"-----BEGIN" not in content:
        return content
    _, *rest = _pem_text(content).split("-----BEGIN CERTIFICATE-----")
    bodies = [re.sub(r"\s", "", body.partition("-----END CERTIFICATE-----")[0]) for body in rest]
    return b"".join(base64.b64decode(body, validate=True) for body in bodies)


def load_client_certificate(
    context: ssl.SSLContext, certificate_file: Path, key_file: Path, read: Callable[[Path], bytes]
) -> None:
    content, key_content = read(certificate_file), read(key_file)

    def refuse_password() -> str:
        raise ValueError(f"key: {key_file} is encrypted; expected a key without a password")

    with contextlib.suppress(OSError):  # Try again below, in the form that OpenSSL expects.
        if certificate_file.is_file() and key_file.is_file():
            return context.load_cert_chain(certificate_file, key_file, refuse_password)
    chain, keys = _rewrite_pem(content, "CERTIFICATE"), _rewrite_pem(key_content, "[A-Z ]*PRIVATE KEY")
    if not chain:
        raise ValueError(f"certificate: {certificate_file} has no certificate; expected PEM")
    if not keys:
        raise ValueError(f"key: {key_file} has no private key; name a PEM file that has it with key=...")
    # Python reads keys only from files. Only this user can open the folder.
    with tempfile.TemporaryDirectory() as folder:
        both = Path(folder, "client.pem")
        both.write_text(chain + keys)
        try:
            context.load_cert_chain(both, password=refuse_password)
        except ssl.SSLError:
            raise ValueError(f"key: {key_file} does not belong to {certificate_file}, or one is corrupt") from None


def _rewrite_pem(content: bytes, label: str) -> str:
    """Returns the blocks whose label matches the pattern, as regular PEM."""
    blocks = re.findall(f"-----BEGIN ({label})-----(.*?)-----END", _pem_text(content), re.DOTALL)
    lines = [(name, textwrap.fill("".join(body.split()), 64)) for name, body in blocks]
    return "".join(f"-----BEGIN {name}-----\n{body}\n-----END {name}-----\n" for name, body in lines)


def why_not_trusted(error: ssl.SSLCertVerificationError, ca: str | Path | None) -> str:
    """What is wrong with a node's certificate, and what to do."""
    if error.verify_code in (18, 19, 20, 21):
        if ca:
            return f"its certificate was not issued by a CA in {ca}; name the file of the right CA with ca=..."
        return f"{error.verify_message}; name the CA that issued the node's certificate with ca=..."
    advice = {
        9: "; compare the clocks of this machine and the node",
        10: "; renew the node's certificate",
        62: "; use a name that the certificate has, or issue one for this name",
        64: "; use an address that the certificate has, or issue one for this address",
    }
    return error.verify_message.rstrip(".") + advice.get(error.verify_code, "")

"""Reads what people configure, in the forms in which they type and save it. tests/support/inputs lists these forms."""

from __future__ import annotations

import codecs
import contextlib
import ipaddress
import re
import ssl
import string
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from ._secret import Secret

HTTP_PORT = 7101
# The ports to try for https without a port. 443 comes first, because https usually goes through a proxy or a load
# balancer. The node's own port comes second.
HTTPS_PORTS = (443, HTTP_PORT)
# What is ignored around a setting: white space, and a byte-order mark.
PADDING = string.whitespace + "\ufeff\u00a0"
QUOTES = "\"'"
ENDPOINT_FORM = "expected http://HOST:PORT or https://HOST:PORT"
CERTIFICATE_MARKER = "-----BEGIN CERTIFICATE-----"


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
    found = [_parse_endpoint(url) for url in re.split(f"[,;{PADDING}{QUOTES}]+", text) if url]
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


def read_text(file: Path, content: str) -> str:
    """Reads a file in UTF-8, and drops its byte-order mark. Errors say that the file should have this `content`."""
    with contextlib.suppress(UnicodeDecodeError):  # Hide this error, because it contains the file's bytes.
        text = file.read_text(encoding="utf-8-sig")
        # UTF-16 without a byte-order mark is valid UTF-8, but has zero bytes.
        if "\0" not in text:
            return text
    raise ValueError(f"{file} has no {content}: it is not UTF-8; it may be UTF-16, with or without a byte-order mark")


def is_quoted(text: str) -> bool:
    """Whether the text begins or ends with a quote, such as `docker --env-file` leaves in a variable."""
    return text.strip(QUOTES) != text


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
    return _authorization(read_text(file, "access token").strip(PADDING), str(file))


def _authorization(token: str, source: str) -> str:
    if is_quoted(token):
        raise ValueError(f"{source}: write the access token without quotes")
    if not re.fullmatch("(?!bearer )[ -~]+", token, re.IGNORECASE):
        raise ValueError(f"{source} has no access token: it is empty, or has invalid characters")
    return Secret(f"Bearer {token}")


def tls_context(ca: str | Path | None, content: bytes) -> ssl.SSLContext:
    """Returns a context that trusts the CAs in the `content` of the file `ca`, or else those of the machine."""
    if not ca:
        return ssl.create_default_context()
    first, *others = _split_certificates(content, f"ca: {ca}")
    try:
        context = ssl.create_default_context(cadata=first)
        for certificate in others:
            context.load_verify_locations(cadata=certificate)
    except ssl.SSLError:
        raise ValueError(f"ca: {ca} has a PEM certificate that is corrupt or truncated") from None
    # This default flag rejects many CAs that were made with openssl's defaults.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Trust every certificate in the file, even the certificate of a node.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _split_certificates(content: bytes, source: str) -> list[str]:
    """Returns the text of each certificate, because OpenSSL silently skips one that it does not recognize.

    tests/support/inputs/README.md has the rules, which are the same in all languages.
    """
    if b"\0" in content:
        raise ValueError(f"{source} has a zero byte, as UTF-16 and DER do; save it as PEM in UTF-8")
    # `ssl` takes only ASCII, but comments may be in any encoding.
    text = content.removeprefix(codecs.BOM_UTF8).decode("ascii", "backslashreplace")
    certificates: list[str] = []
    for number, lines in enumerate(text.split("\n"), 1):
        for line in map(str.rstrip, lines.split("\r")):
            if line == CERTIFICATE_MARKER:
                certificates.append(line)
            elif _resembles_marker(line):
                raise ValueError(
                    f"{source} is not valid PEM at line {number}: {CERTIFICATE_MARKER} must stand alone on its line, "
                    "without indentation, quotes or a byte-order mark"
                )
            elif line and certificates and not certificates[-1].endswith("-----END CERTIFICATE-----"):
                certificates[-1] += f"\n{line}"
    if not certificates:
        raise ValueError(f"{source} has no PEM certificate")
    if text.count("END CERTIFICATE-") + text.count("END CERTIFICATE -") > text.count("BEGIN CERTIFICATE-"):
        raise ValueError(f"{source} has a PEM certificate without an intact BEGIN line")
    return certificates


def _resembles_marker(line: str) -> bool:
    """Whether the line is meant to begin a certificate, and not a certificate request or a comment."""
    is_comment = line.lstrip().startswith(("#", ";", "//"))
    # Word processors turn hyphens into dashes, which are escaped here.
    return not is_comment and "BEGIN " in line and ("CERTIFICATE-" in line or r"CERTIFICATE\xe2\x80" in line)


def load_client_certificate(
    context: ssl.SSLContext, certificate_file: Path, key_file: Path, read: Callable[[Path], bytes]
) -> None:
    chain = _split_certificates(read(certificate_file), f"certificate: {certificate_file}")
    key = read(key_file)

    def refuse_password() -> str:
        raise ValueError(f"key: {key_file} is encrypted; expected a key without a password")

    with contextlib.suppress(OSError):  # This process may no longer be allowed to read the files.
        if certificate_file.is_file() and key_file.is_file():
            return context.load_cert_chain(certificate_file, key_file, refuse_password)
    # Python reads keys only from files, and a pipe has been read already. Only this user can open the folder.
    with tempfile.TemporaryDirectory() as folder:
        chain_copy, key_copy = Path(folder, "chain.pem"), Path(folder, "key.pem")
        chain_copy.write_text("\n".join(chain))
        key_copy.write_bytes(key)
        try:
            context.load_cert_chain(chain_copy, key_copy, refuse_password)
        except ssl.SSLError:
            raise ValueError(
                f"key: {key_file} has no private key for {certificate_file}, or one of them is corrupt; name a file "
                "with key=... that has it as PEM in UTF-8, without indentation or quotes"
            ) from None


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

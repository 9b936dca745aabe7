"""Cases for wrong settings, access tokens and certificates: the client must fail soon, say why, and show no secret."""

from __future__ import annotations

import os
import re
import ssl
import tomllib
from contextlib import closing
from pathlib import Path
from textwrap import indent

import pytest
from client_program import ROOT
from scripted_nodes import Json, Nodes, problem
from users import ACQUIRE, LONG_TTL_MS, RENEWED_TTL_MS, Client, User, healthy, proxy, reply

PROXIES = ["a:1", "me:sesame@a:1", "https://me:sesame@a:1", "socks5://me:sesame@a:1", "http://me:sesame@a:x"]
PROXIES += ["http://me:sesame@a:99999", "http://me:1/sesame@a:1", "http://me:sesame/@a", "http://me:sesame@a:1/path"]
PREFIXES = ("a?b", "a#b", "a b", "a\n", "a\0", "a//b", "//", ".", "./a", "a/./b", "a/..", "a/../b", "a/%2E%2e")
HEADERS = ("Host", "content-length", "Content-Type", "Transfer-Encoding", "CONNECTION")
PALISADE_HEADERS = ("Palisade-Timeout-Ms", "Palisade-Nonce")


@pytest.mark.without("rust")
def test_wrong_gateway_option_is_named_without_its_secret(user: User) -> None:
    """Rust's parsers have unit tests."""
    _, certificate, key = user.nodes.use_tls()
    with closing(Nodes(0)) as others:
        _, _, other_key = others.use_tls()
        wrong: list[Json] = [
            *({"proxy": url} for url in PROXIES),
            *({"path_prefix": prefix} for prefix in PREFIXES),
            *({"headers": {name: "sesame"}} for name in (*HEADERS, *PALISADE_HEADERS, "", "X: sesame")),
            *({"headers": {"X": value}} for value in ("sesame\r\nY: z", "sesame\n", "sesame\0")),
            {"headers": {"authorization": "sesame"}, "token_file": user.token_file("sesame")},
            {"key": key},
            *({"key": file, "certificate": certificate} for file in (None, other_key)),
            {"certificate": key},
        ]
        for options in wrong:
            answer = user.program.ask("open", endpoints="https://127.0.0.1:1", **options)
            # Each language spells the names of options in its own way.
            name = next(iter(options)).replace("_", "_?")
            assert re.search(f"(?i){name}", answer.get("message", "")), (options, answer)
            assert "sesame" not in answer["message"], answer


def test_user_agent_names_the_library_and_its_version(user: User, client: Client) -> None:
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    user.open(healthy)
    user.hold(ttl_ms=RENEWED_TTL_MS)
    user.wait_for_renewals(1)
    user.ok("unlock")
    assert {it.headers["user-agent"] for it in user.nodes.requests} == {f"palisade-{client.language}/{version}"}


@pytest.mark.without("rust")
def test_next_acquire_uses_a_replaced_token(user: User) -> None:
    """Rust reads the file again only after a rejection."""
    user.open(healthy, token_file=user.token_file("first"))
    user.hold()
    user.ok("unlock")
    user.token_file("second")
    user.hold()
    assert user.nodes.to(ACQUIRE)[-1].headers["authorization"] == "Bearer second"


@pytest.mark.nodes(2)
def test_token_is_tried_on_each_node_and_then_reported_as_wrong(user: User) -> None:
    rejection, token_file = problem(401, "unauthenticated"), user.token_file("sesame")
    user.open(reply(rejection), token_file=token_file, request_timeout_ms=LONG_TTL_MS)
    answer = user.lock()
    assert answer.get("error") == "refused" and "unauthenticated" in answer["message"], answer
    first = len(user.nodes.requests)
    user.open(
        lambda it, answer: rejection if it.node == user.nodes.requests[first].node else None, token_file=token_file
    )
    user.hold()


def test_certificate_that_is_not_accepted_ends_a_call_at_once(user: User) -> None:
    def expect(reason: str, **options: str) -> None:
        for route in ({}, {"proxy": proxy(user)}):
            user.open(healthy, endpoints=url, request_timeout_ms=LONG_TTL_MS, **route, **options)
            answer = user.lock()
            assert answer.get("error") == "unavailable" and re.search(reason, answer["message"]), (route, answer)

    url = user.nodes.urls[0].replace("http:", "https:")
    user.nodes.use_tls()
    expect(r"Config\.CA|(name|specify) (the|its) CA|certificate_authorities")
    ca, _, _ = user.nodes.use_tls(names="DNS:node.invalid")
    expect(r"certificate.*127\.0\.0\.1", ca=ca)
    assert not user.nodes.to(ACQUIRE)


def test_ca_implies_https_on_the_same_port(user: User) -> None:
    ca, _, _ = user.nodes.use_tls(names="DNS:node.invalid")
    options = {"endpoints": user.nodes.urls[0].removeprefix("http://"), "token_file": user.token_file("sesame")}
    user.open(healthy, ca=ca, **options)
    assert user.lock().get("error") == "unavailable" and not user.nodes.requests, "a request was sent without TLS"
    user.nodes.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    user.open(healthy, ca=user.nodes.use_tls()[0], **options)
    user.hold()


def test_ca_file_is_read_again_if_a_certificate_is_not_accepted(user: User, tmp_path: Path) -> None:
    def issue(names: str = "IP:127.0.0.1") -> tuple[str, ssl.SSLContext]:
        """Returns a new CA, and the settings of a node with its certificate. These resume no earlier TLS session."""
        user.nodes.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        return Path(user.nodes.use_tls(names)[0]).read_text(), user.nodes.tls

    def is_accepted(node: ssl.SSLContext) -> bool:
        user.nodes.tls = node
        answer = user.program.ask("holders", name="a")
        assert "ok" in answer or "certificate" in answer["message"], answer
        return "ok" in answer

    (old_ca, old), (new_ca, new), (other_ca, other_host) = issue(), issue(), issue("DNS:node.invalid")
    file = tmp_path / "ca.crt"
    for route in ({}, {"proxy": proxy(user)}):
        file.write_text(old_ca)
        user.open(healthy, endpoints=user.nodes.urls[0].replace("http:", "https:"), ca=str(file), **route)
        assert is_accepted(old) and not is_accepted(new)
        file.unlink()
        assert not is_accepted(new) and is_accepted(old)
        for unusable in ("", "no certificate", new_ca[: len(new_ca) // 2]):
            file.write_text(unusable)
            assert not is_accepted(new) and is_accepted(old), unusable
        file.unlink()
        os.mkfifo(file)  # Reading it would block.
        assert not is_accepted(new) and is_accepted(old)
        file.unlink()
        file.write_text(new_ca + indent(old_ca, "# ") + other_ca)
        assert is_accepted(new)
        assert not is_accepted(other_host)
        assert not is_accepted(old), "a CA that is commented out is still trusted"


@pytest.mark.without("rust", "python", "python-sync", "typescript")
def test_certificate_that_is_not_accepted_ends_an_election(user: User) -> None:
    """The other clients keep campaigning."""
    user.nodes.use_tls()
    user.open(healthy, endpoints=user.nodes.urls[0].replace("http:", "https:"))
    user.ok("lead", name="a", ttl_ms=LONG_TTL_MS)
    assert user.wait_for_end() == "unavailable"


def test_gateway_that_wants_a_certificate_is_explained(user: User) -> None:
    ca, _, _ = user.nodes.use_tls()
    user.nodes.tls.verify_mode = ssl.CERT_REQUIRED
    url = user.nodes.urls[0].replace("http:", "https:")
    advice = r"Config\.Certificate|`certificate`|certificate[=(]|needs a client certificate"
    user.expect_unavailable(advice, healthy, endpoints=url, ca=ca)

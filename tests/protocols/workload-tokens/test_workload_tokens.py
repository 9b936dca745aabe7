"""Each test has its own cluster and issuers."""

from __future__ import annotations

import base64
import contextlib
import json
import re
import select
import socket
import textwrap
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import redis
from cluster import PATIENCE, SHORT_TTL, eventually, free_ports
from lab.shell import ROOT
from redis.backoff import NoBackoff
from redis.retry import Retry
from workloads import CREDENTIALS, KEY, Lab, send, wait_for_expiry

# A node asks an issuer at most once in this many seconds.
FETCH_INTERVAL = 2


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        lab.begin()
        yield lab
        lab.print_logs()
        lab.assert_no_secret_is_logged()


def test_sidecar_leads_with_an_expired_token_and_finds_a_new_one(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def is_leader() -> bool:
        return send(f"http://{address}/is-leader")[0] == 200

    sidecar = lab.outlive_token(
        f"exec palisade sidecar --election deploy/prod --id one --http {address} --ttl {SHORT_TTL}s", is_leader
    )
    until = time.monotonic() + SHORT_TTL
    while time.monotonic() < until:
        assert is_leader()
        time.sleep(0.2)

    lab.administer("force-release deploy/prod --now --yes")
    eventually("the sidecar learns of its loss", lambda: not is_leader())
    assert not lab.read_lock()["holders"]
    lab.workload_token.write_text(lab.issuer.issue())
    eventually("the sidecar leads again", is_leader)
    sidecar.terminate()
    assert sidecar.wait(PATIENCE) == 0


def test_command_outlives_its_token_and_the_leader(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    command = lab.outlive_token(
        "exec palisade lock deploy/prod --record --ttl 30s -- sh -c 'touch begun; read line'",
        (lab.directory / "begun").exists,
    )
    lab.leader().kill()
    lab.administer("lock another --wait 50s -- true")

    remaining: list[int] = []

    def is_renewed() -> bool:
        time.sleep(0.5)
        remaining.append(lab.read_lock()["holders"][0]["remaining_ms"])
        return remaining[-1] > min(remaining) + 2000

    eventually("the new leader renews the lease", is_renewed)
    command.communicate(b"go on\n", PATIENCE)
    assert command.returncode == 0
    assert lab.read_results() == ["succeeded"]
    assert not lab.read_lock()["holders"]


def test_waiter_keeps_its_place_with_an_expired_token(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    lab.administer("acquire deploy/prod --file admin.hold")
    # As in GitLab, the token is in a variable. The waiter knows one node, so it must repeat its request there.
    # With this TTL, its retries reach the longest time limit that a node accepts.
    waiter = lab.outlive_token(
        "export PALISADE_TOKEN=$(cat $PALISADE_TOKEN_FILE); unset PALISADE_TOKEN_FILE\n"
        f"exec palisade lock deploy/prod --record --wait 1h --ttl 2m --endpoints {lab.first.url} -- true",
        lambda: lab.read_lock()["queue"],
    )
    place = lab.read_lock()["queue"][0]["queued_position"]
    lab.restart(lab.first)
    eventually("the waiter is back", lambda: not lab.read_lock()["queue"][0].get("away"))
    assert lab.read_lock()["queue"][0]["queued_position"] == place
    lab.administer("release --file admin.hold")
    assert waiter.wait(PATIENCE) == 0
    assert lab.read_results() == ["succeeded"]


def test_recipe_for_github_goes_on_after_its_token_has_expired(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    page = (ROOT / "docs/recipes/pipeline.md").read_text()
    acquire, deploy, release = (textwrap.dedent(step) for step in re.findall(r"run: \|\n((?: {10}.*\n)+)", page))

    class Runner(BaseHTTPRequestHandler):
        """Stands for the address at which a job of GitHub Actions asks for its token."""

        def do_GET(self) -> None:
            assert (self.path, self.headers["authorization"]) == ("/?api-version=2.0&audience=palisade", "Bearer job")
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"value": lab.workload_token.read_text()}).encode())

        def log_message(self, *_: object) -> None:
            pass

    runner = lab.enter_context(HTTPServer(("127.0.0.1", 0), Runner))
    threading.Thread(target=runner.serve_forever).start()
    lab.callback(runner.shutdown)
    lab.run("touch variables; echo 'echo \"$1\" >deployed' >deploy; chmod +x deploy")
    lab.environment |= {
        "ACTIONS_ID_TOKEN_REQUEST_URL": f"http://127.0.0.1:{runner.server_port}/?api-version=2.0",
        "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "job",
        "RUNNER_TEMP": str(lab.directory),
        "GITHUB_ENV": "variables",
    }

    first_step = lab.outlive_token(f"unset PALISADE_TOKEN_FILE\n{acquire}", lambda: lab.read_lock()["holders"])
    assert first_step.wait(PATIENCE) == 0
    variables = dict(line.split("=", 1) for line in (lab.directory / "variables").read_text().splitlines())
    fencing_token = lab.read_lock()["holders"][0]["token"]
    lab.run(deploy, **variables)
    assert int((lab.directory / "deployed").read_text()) == fencing_token
    lab.run(release.replace("${{ job.status }}", "success"), **variables)
    assert lab.read_results() == ["succeeded"]
    assert not lab.read_lock()["holders"]


def test_keys_of_both_kinds_outlast_the_issuer_and_a_restart(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY, "ES256-second")
    eventually("all nodes fetch the keys before they are needed", lambda: lab.issuer.count_fetches() >= len(lab.nodes))
    tokens = [lab.issuer.issue(KEY), lab.issuer.issue("ES256-second")]
    of_unknown_key = lab.issuer.issue(header={"kid": "unknown"})
    expired = lab.issuer.issue(seconds=1)
    lab.assert_accepted(tokens[0])

    lab.issuer.close()
    lab.restart()
    for token in tokens:
        lab.assert_accepted(token)
    wait_for_expiry(expired)
    status, problem = lab.acquire(lab.first, expired)
    assert status == 401 and "exp" in problem["detail"], problem
    # Another node might know this key.
    status, problem = lab.acquire(lab.first, of_unknown_key)
    assert status == 503 and problem["retryable"], problem


def test_new_key_is_accepted_and_withdrawn_key_only_keeps_its_hold(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    old = lab.issuer.issue()
    lab.assert_accepted(old)
    hold = lab.run("palisade acquire deploy/prod --record", PALISADE_TOKEN=old).strip()

    lab.issuer.start("RS256-next")
    lab.assert_accepted(lab.issuer.issue("RS256-next"))
    lab.restart()
    for node in lab.nodes.values():
        status, problem = lab.acquire(node, old)
        assert status == 401, problem
        lab.run(f"palisade renew --endpoints {node.url}", PALISADE_TOKEN=old, PALISADE_HOLD=hold)
    lab.run("palisade release --result success", PALISADE_TOKEN=old, PALISADE_HOLD=hold)
    assert lab.read_results() == ["succeeded"]


def test_unknown_keys_cause_few_fetches(lab: Lab) -> None:
    begun = time.monotonic()
    lab.trust(lab.issuer, KEY)
    until = time.monotonic() + 2 * FETCH_INTERVAL

    def send_tokens(client: int) -> None:
        for number in range(100):
            token = lab.issuer.issue(header={"kid": f"unknown-{client}-{number}"})
            status, problem = lab.acquire(lab.nodes["abc"[client % 3]], token)
            assert status in (401, 503), problem
            if time.monotonic() > until:
                break

    with ThreadPoolExecutor(30) as threads:
        list(threads.map(send_tokens, range(30)))
    fetches = lab.issuer.count_fetches()
    assert fetches <= len(lab.nodes) * (1 + (time.monotonic() - begun) / FETCH_INTERVAL), fetches
    lab.assert_accepted(lab.issuer.issue())


def test_addresses_in_a_token_are_not_fetched(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    lab.other.start("RS256-foreign")
    lab.assert_accepted(lab.issuer.issue())
    header = {"jku": f"{lab.other.url}/jwks", "x5u": f"{lab.other.url}/certificate"}
    forged = lab.other.issue("RS256-foreign", header=header, claims={"iss": lab.issuer.url})
    for token in (forged, lab.other.issue("RS256-foreign")):
        eventually("the token is refused", lambda token=token: lab.acquire(lab.first, token)[0] == 401)
    assert lab.other.requests() == []


def test_credentials_and_ca_serve_only_their_issuer(lab: Lab) -> None:
    for issuer, sent in ((lab.issuer, f"Bearer {CREDENTIALS}"), (lab.other, None)):
        lab.trust(issuer, KEY)
        lab.assert_accepted(issuer.issue())
        assert {request.get("authorization") for request in issuer.requests()} == {sent}

    warning = lab.trust(lab.untrusted, KEY)
    assert "certificate" in warning and "--issuer-ca" in warning, warning
    assert "certificate" in lab.administer("token list 2>&1")
    status, problem = lab.acquire(lab.first, lab.untrusted.issue())
    assert status == 503, problem
    assert lab.untrusted.requests() == []


def test_issuer_can_have_a_self_signed_certificate(lab: Lab) -> None:
    lab.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=issuer "
        "-addext subjectAltName=IP:127.0.0.1 -keyout own.key -out own.crt; cat own.crt own.key >server.pem"
    )
    warning = lab.trust(lab.issuer, KEY)
    lab.run("mv own.crt ca.crt")
    lab.wait_for_answer(lab.issuer.issue(), 200)
    assert "self-signed" in warning, warning


def test_all_algorithms_work_with_keys_as_issuers_write_them(lab: Lab) -> None:
    algorithms = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]
    lab.issuer.start(*algorithms)
    keys = {name: key | {"alg": name} for name, key in lab.issuer.read_keys().items()}

    def rewrite(name: str, field: str, encode: Callable[[bytes], bytes], prefix: bytes = b"") -> None:
        keys[name][field] = encode(prefix + base64.urlsafe_b64decode(keys[name][field] + "==")).decode()

    rewrite("RS384", "n", base64.urlsafe_b64encode)
    rewrite("RS512", "n", base64.b64encode)
    rewrite("PS256", "n", base64.urlsafe_b64encode, b"\0")
    rewrite("PS384", "e", base64.urlsafe_b64encode, b"\0")
    rewrite("PS512", "n", base64.encodebytes)
    rewrite("ES384", "x", base64.b64encode, b"\0")
    keys["RS256"] |= {"alg": "", "use": "", "x5c": "not a list"}
    keys["ES256"] |= {"alg": None, "use": "jwt-svid"}
    others = [keys["RS256"] | {"kid": "encrypts", "use": "enc"}, {"kty": "AKP", "kid": "new", "alg": "ML-DSA-44"}]
    lab.issuer.replace_page("/jwks", {"keys": [*others, *keys.values()]})
    lab.trust(lab.issuer, *algorithms)
    for algorithm in algorithms:
        token, another = lab.issuer.issue(algorithm), lab.issuer.issue(algorithm)
        lab.wait_for_answer(token, 200)
        lab.wait_for_answer(f"{token.rpartition('.')[0]}.{another.rpartition('.')[2]}", 401, "signature is invalid")
    lab.wait_for_answer(lab.issuer.issue("RS256", header={"kid": "encrypts"}), 401, "its `use`")


def test_removed_key_ends_whatever_else_the_list_has(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY, "ES256-next")
    key = lab.issuer.read_keys()["ES256-next"]
    old, new = lab.issuer.issue(), lab.issuer.issue("ES256-next", header={"kid": "39"})
    lab.wait_for_answer(old, 200)
    lab.issuer.replace_page("/jwks", {"keys": [key | {"kid": str(number)} for number in range(40)]})
    lab.wait_for_answer(new, 200)
    lab.wait_for_answer(old, 401, "withdrawn")

    for keys, cause in (([key | {"crv": "P-521"}], "`crv`"), (None, "the list of keys is empty")):
        lab.issuer.replace_page("/jwks", {"keys": keys})
        lab.wait_for_key_problem(cause)
        lab.wait_for_answer(new, 401, "withdrawn")
    lab.issuer.close()
    lab.restart(lab.first)
    lab.wait_for_answer(new, 401, "withdrawn")


def test_failed_fetch_names_its_cause_and_never_uses_plain_http(lab: Lab) -> None:
    lab.trust(lab.issuer, KEY)
    lab.wait_for_answer(lab.issuer.issue(), 200)
    listener = lab.enter_context(socket.create_server(("127.0.0.1", 0)))
    plain = f"http://127.0.0.1:{listener.getsockname()[1]}/jwks"
    for path, status, body, cause in (
        ("/.well-known/openid-configuration", 200, {"issuer": lab.issuer.url, "jwks_uri": plain}, "not an https://"),
        ("/jwks", 302, {}, "follow no redirect"),
        ("/jwks", 200, {"error": "busy"}, "not the expected JSON"),
        ("/jwks", 200, {"keys": ["x" * 300_000]}, "longer than 262144 bytes"),
    ):
        lab.issuer.replace_page(path, body, status, location=plain)
        lab.wait_for_key_problem(cause)
    lab.wait_for_answer(lab.issuer.issue(), 200)
    assert not select.select([listener], [], [], 0)[0], "a node has connected without TLS"


def test_pool_of_redis_py_keeps_its_lock_and_gets_new_ones_after_an_expiry(lab: Lab) -> None:
    class TokenFile(redis.CredentialProvider):
        def get_credentials(self) -> tuple[str]:
            return (lab.workload_token.read_text().strip(),)

    lab.trust(lab.issuer, KEY)
    lab.wait_for_answer(lab.issuer.issue(), 200)
    port = lab.redis_port
    options = {"credential_provider": TokenFile(), "socket_timeout": PATIENCE, "ssl_ca_certs": str(lab.ca)}
    pools = [
        lab.enter_context(redis.Redis("127.0.0.1", port, ssl=True, **options)),
        lab.enter_context(redis.from_url(f"rediss://127.0.0.1:{port}", retry=Retry(NoBackoff(), 1), **options)),
    ]
    # A slow machine needs a longer token.
    for seconds in (3, 12, 48):
        lab.workload_token.write_text(lab.issuer.issue(seconds=seconds))
        locks = [pool.lock(f"deploy/{seconds}/{number}", timeout=600) for number, pool in enumerate(pools)]
        with contextlib.suppress(redis.AuthenticationError):
            assert all(lock.acquire(blocking=False) for lock in locks)
            break
    wait_for_expiry(lab.workload_token.read_text())
    assert all(lock.reacquire() for lock in locks)

    lab.workload_token.write_text(lab.issuer.issue())
    for pool, lock in zip(pools, locks, strict=True):
        assert pool.lock(f"{lock.name}/next", timeout=600).acquire(blocking=False)
        assert not pool.lock(lock.name, timeout=600).acquire(blocking=False)
        assert lock.reacquire()
        lock.release()

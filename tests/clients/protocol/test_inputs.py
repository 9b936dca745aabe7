"""Settings in the forms in which people type and save them, from the tables in tests/support/inputs. No case sends a
request. Rust's parsers have unit tests with the same tables."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from textwrap import indent

import pytest
from client_program import ROOT, Program
from scripted_nodes import Json
from users import User

# Python's two clients read their settings with the same code.
pytestmark = [pytest.mark.without("rust", "python-sync"), pytest.mark.nodes(0)]


class Inputs:
    def __init__(self, user: User) -> None:
        self.user, self.folder = user, user.nodes.folder.name

    def save(self, content: bytes, name: str = "file") -> str:
        file = Path(self.folder, name)
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(content)
        return str(file)

    def read(self, variables: dict[str, str] | None = None, **options: object) -> Json:
        variables = {"XDG_CONFIG_HOME": self.folder, **(variables or {})}
        answer = self.user.program.ask("settings", variables=variables, **options)
        if found := answer.get("ok"):
            # The tables name each port, and have null for no access token.
            found["endpoints"] = [url if re.search(r":\d+$", url) else f"{url}:443" for url in found["endpoints"]]
            found["token"] = found.get("token") or None
        return answer

    def check(self, table: str, place: str, read: Callable[[bytes], Json], expect: Callable[[object], Json]) -> None:
        """`read` gives the program the input of a row. `expect` turns the row's result into fields of the response."""
        for row in rows_of(table, place):
            answer = read(base64.b64decode(row["base64"]) if "base64" in row else row["text"].encode())
            check_answer(row, answer, expect)


def rows_of(table: str, place: str) -> list[Json]:
    rows = json.loads((ROOT / f"tests/support/inputs/{table}.json").read_text())
    rows = [row for row in rows if place in row.get("where", [place])]
    assert rows
    return rows


def check_answer(row: Json, answer: Json, expect: Callable[[object], Json]) -> None:
    if "error_outside_rust" in row:
        row = {**row, "error": row["error_outside_rust"]}
    expected = row if "error" in row else expect(row["result"])
    if "error" in expected:
        assert answer.get("error") == "usage" and expected["error"] in answer["message"], (row["case"], answer)
        assert row.get("secret", "\0") not in answer["message"], (row["case"], answer)
    else:
        assert "ok" in answer and {name: answer["ok"][name] for name in expected} == expected, (row, answer)


@pytest.fixture
def inputs(user: User) -> Inputs:
    return Inputs(user)


def test_access_token_is_read_from_a_file_and_a_variable(inputs: Inputs) -> None:
    readers: dict[str, Callable[[bytes], Json]] = {
        "file": lambda content: inputs.read(endpoints="http://a", token_file=inputs.save(content)),
        "variable": lambda text: inputs.read({"PALISADE_ENDPOINTS": "http://a", "PALISADE_TOKEN": text.decode()}),
    }
    for place, read in readers.items():
        inputs.check("access-tokens", place, read, lambda token: {"token": token})


def test_endpoints_are_read_from_an_argument_and_a_variable(inputs: Inputs) -> None:
    inputs.save(b'{"current": "main", "clusters": {"main": {"endpoints": ["stored"]}}}', "palisade/clusters.json")
    readers: dict[str, Callable[[bytes], Json]] = {
        "program": lambda content: inputs.read(endpoints=content.decode()),
        "variable": lambda content: inputs.read({"PALISADE_ENDPOINTS": content.decode()}),
    }
    for place, read in readers.items():
        inputs.check("endpoints", place, read, lambda urls: {"endpoints": urls or ["http://stored:7101"]})


def test_scheme_is_chosen_so_that_no_access_token_is_sent_unencrypted_by_default(inputs: Inputs) -> None:
    settings: dict[str, Json] = {
        "ca": {"ca": inputs.user.nodes.use_tls()[0]},
        "token": {"token_file": inputs.save(b"sesame")},
        "proxy": {"proxy": "http://proxy:3128"},
        "authorization": {"headers": {"Authorization": "Basic sesame"}},
    }
    for place in ("program", "variable"):
        for row in rows_of("schemes", place):
            options = {name: value for given in row["with"] for name, value in settings[given].items()}
            clusters = {"main": row["login"]} if "login" in row else {}
            inputs.save(json.dumps({"clusters": clusters}).encode(), "palisade/clusters.json")
            if place == "program":
                answer = inputs.read(endpoints=row["text"], **options)
            else:
                answer = inputs.read({"PALISADE_ENDPOINTS": row["text"]}, **options)
            check_answer(row, answer, lambda urls: {"endpoints": urls})
            if "login_is_used" in row:
                assert (answer["ok"]["token"] == "sesame") == row["login_is_used"], (row, answer)


def test_name_of_a_token_file_is_read_from_a_variable(inputs: Inputs) -> None:
    def read(content: bytes) -> Json:
        name = content.decode().replace("FILE", inputs.save(b"sesame"))
        return inputs.read({"PALISADE_ENDPOINTS": "http://a", "PALISADE_TOKEN_FILE": name})

    inputs.check("file-names", "variable", read, lambda name: {"token": name and "sesame"})


def test_certificates_are_read_from_a_ca_file(inputs: Inputs) -> None:
    def read(content: bytes) -> Json:
        return inputs.read(endpoints="https://a", ca=inputs.save(content))

    inputs.check("ca-files", "file", read, lambda count: {"certificates": count})


def test_ca_of_a_saved_login_is_checked_like_a_ca_file(inputs: Inputs) -> None:
    with closing(Program(inputs.user.program.command, XDG_CONFIG_HOME=inputs.folder)) as program:
        for row in filter(lambda row: row.get("text"), rows_of("ca-files", "file")):
            clusters = {"main": {"endpoints": ["https://a"], "ca": row["text"]}}
            inputs.save(json.dumps({"current": "main", "clusters": clusters}).encode(), "palisade/clusters.json")
            check_answer(row, program.ask("open"), lambda _: {})


def test_client_certificate_and_key_are_plain_pem(inputs: Inputs) -> None:
    ca, certificate, key = (Path(file).read_text() for file in inputs.user.nodes.use_tls())

    def open_with(certificate: bytes, key: bytes) -> Json:
        files = {"certificate": inputs.save(certificate, "client.crt"), "key": inputs.save(key, "client.key")}
        return inputs.user.program.ask("open", endpoints="https://127.0.0.1:1", **files)

    assert "ok" in open_with(*(text.replace("\n", "\r\n").encode("utf-8-sig") for text in (certificate + ca, key)))
    for cause, answer in (
        ("indentation", open_with((certificate + indent(ca, "  ")).encode(), key.encode())),
        ("UTF-16", open_with(certificate.encode("utf-16"), key.encode())),
        ("indentation", open_with(certificate.encode(), indent(key, "  ").encode())),
        ("UTF-8", open_with(certificate.encode(), key.encode("utf-16"))),
        ("private key", open_with(certificate.encode(), indent(key, "# ").encode())),
    ):
        assert cause in answer.get("message", "") and key.splitlines()[1] not in answer["message"], answer


def test_current_cluster_is_read_from_the_file_of_palisade_login(inputs: Inputs) -> None:
    def read(content: bytes) -> Json:
        inputs.save(content, "palisade/clusters.json")
        return inputs.read()

    no_endpoints = {"error": "set PALISADE_ENDPOINTS"}
    inputs.check("clusters-files", "file", read, lambda cluster: cluster if isinstance(cluster, dict) else no_endpoints)


def test_quoted_name_in_a_variable_is_rejected(inputs: Inputs) -> None:
    inputs.save(b'{"current": "main", "clusters": {"main": {"endpoints": ["https://a"]}}}', "palisade/clusters.json")
    for variable, name in (("PALISADE_CA", inputs.user.nodes.use_tls()[0]), ("PALISADE_CLUSTER", "main")):
        assert f"{variable} without quotes" in inputs.read({variable: f'"{name}"\r'}).get("message", "")
        assert "ok" in inputs.read({variable: f" {name}\r"})

"""Gives each test its own network and mounts. In this network, no DNS server runs unless the test starts one."""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from lab.network import OPERATOR, machines, replaced


@pytest.fixture
def stack(tmp_path: Path) -> Iterator[ExitStack]:
    assert os.environ.get("INSIDE_NAMESPACES") == "yes", "this changes mounts: use tests/clients/proxies/run"
    (tmp_path / "resolv.conf").write_text(f"nameserver {OPERATOR}\n")
    with machines(), replaced("/etc/resolv.conf", tmp_path / "resolv.conf"), ExitStack() as stack:
        yield stack

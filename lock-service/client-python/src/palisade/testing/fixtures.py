"""The plugin for pytest."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from . import FakeCluster, TestNode


@pytest.fixture
def palisade_fake() -> FakeCluster:
    """A new fake cluster for each test."""
    return FakeCluster()


@pytest.fixture(scope="session")
def palisade_node() -> Iterator[TestNode]:
    """One real node for all tests."""
    with TestNode() as node:
        yield node

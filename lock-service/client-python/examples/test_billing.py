from collections.abc import Callable

import pytest

import palisade
from palisade.testing import FakeCluster, TestNode

pytest_plugins = ["palisade.testing.fixtures"]  # In a project, this line belongs in conftest.py.


def bill(client: palisade.Client, send: Callable[[str, int], None]) -> None:
    with client.lock("billing", timeout=0) as lock:
        for customer in ("Ada", "Bob"):
            send(customer, lock.token)


def test_bill_fails_while_somebody_else_bills(palisade_fake: FakeCluster) -> None:
    palisade_fake.hold("billing")
    with pytest.raises(palisade.LockHeld):
        bill(palisade_fake.client(), print)


def test_bill_stops_when_the_lock_is_lost(palisade_fake: FakeCluster) -> None:
    sent = []

    def send(customer: str, token: int) -> None:
        sent.append(customer)
        palisade_fake.lose("billing")

    with pytest.raises(palisade.LockLost):
        bill(palisade_fake.client(), send)
    assert sent == ["Ada"]


def test_bill_releases_the_lock_of_a_real_node(palisade_node: TestNode) -> None:
    client = palisade_node.client()
    bill(client, print)
    assert client.holders("billing") == []

import pytest

import palisade

pytest_plugins = ["palisade.testing.fixtures"]  # In a project, this line belongs in conftest.py.


def bill(client, send):
    with client.lock("billing", timeout=0) as lock:
        for customer in ("Ada", "Bob"):
            send(customer, lock.token)


def test_bill_fails_while_somebody_else_bills(palisade_fake):
    palisade_fake.hold("billing")
    with pytest.raises(palisade.LockHeld):
        bill(palisade_fake.client(), print)


def test_bill_stops_when_the_lock_is_lost(palisade_fake):
    sent = []

    def send(customer, token):
        sent.append(customer)
        palisade_fake.lose("billing")

    with pytest.raises(palisade.LockLost):
        bill(palisade_fake.client(), send)
    assert sent == ["Ada"]


def test_bill_releases_the_lock_of_a_real_node(palisade_node):
    client = palisade_node.client()
    bill(client, print)
    assert client.holders("billing") == []

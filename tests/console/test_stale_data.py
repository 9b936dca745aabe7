"""The page shows as live only what a quorum has confirmed, and calls no healthy holder expired."""

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from browsing import launched_browser, opened_context, watched_page
from cluster import skip
from console_cluster import ConsoleCluster
from lab.network import MACHINES, add_firewall_rule, machines
from lab.shell import kill_group
from playwright.sync_api import Page, Response, expect
from steps import collect_texts, expect_texts, force_release, visit

MOVED = "which served this page, is not available"


@pytest.fixture
def restarted(cluster: ConsoleCluster) -> Iterator[None]:
    """Starts the nodes that the test has left dead."""
    yield
    if dead := [node for node in cluster.nodes.values() if not node.is_running()]:
        cluster.start(*dead)


def expect_stale_holder(page: Page, owner: str) -> None:
    expect_texts(page, "no quorum has confirmed it", f"Last known holder: {owner}", "last renewal unknown")
    expect(page.locator(".good")).to_have_count(0)
    expect(page.get_by_role("button", name="Force-release…")).to_be_disabled()


@pytest.mark.usefixtures("restarted")
def test_holder_is_stale_while_two_nodes_are_dead(cluster: ConsoleCluster, page: Page) -> None:
    _, b, c = cluster.nodes.values()
    cluster.acquire("held", "alice")
    visit(page, "/#/lock/held", cluster.admin)
    expect_texts(page, "Held by alice", "still held")
    b.kill()
    c.kill()
    expect_stale_holder(page, "alice")
    expect_texts(page, "This is stale. The record cannot be read")

    cluster.start(b, c)
    expect_texts(page, "Held by alice")
    expect(page.locator("body")).not_to_contain_text("stale")


@pytest.mark.usefixtures("restarted")
def test_failover_over_https_keeps_events_and_force_release(cluster: ConsoleCluster, page: Page) -> None:
    a = cluster.nodes["a"]
    cluster.acquire("failover", "alice")
    visit(page, "/#/lock/failover", cluster.admin)
    assert page.url.startswith("https://")
    expect_texts(page, "Held by alice", "alice got it")
    a.kill()
    cluster.nodes["c"].wait_until_ready()
    expect_texts(page, MOVED)
    page.get_by_role("button", name="Force-release…").click()
    force_release(page)
    cluster.acquire("failover", "bob")
    expect_texts(page, "Held by bob", "lost: an administrator revoked the lease")
    events = ["bob got it", "alice lost it, because an administrator revoked the lease", "alice got it"]
    expect(page.locator(".events td:last-child")).to_have_text(events)

    cluster.start(a)
    expect(page.locator("body")).not_to_contain_text(MOVED)
    expect_texts(page, "Held by bob")


def test_page_leaves_a_paused_node(cluster: ConsoleCluster, page: Page) -> None:
    a, _, c = cluster.nodes.values()
    cluster.make_leader(c)
    grant = cluster.acquire("paused", "alice")
    visit(page, "/#/lock/paused", cluster.admin)
    expect_texts(page, "Held by alice")
    a.process.send_signal(signal.SIGSTOP)
    try:
        cluster.revoke(grant)
        cluster.acquire("paused", "bob")
        expect_texts(page, "Held by bob", "bob got it", MOVED)
    finally:
        a.process.send_signal(signal.SIGCONT)


def test_page_leaves_a_follower_that_is_cut_off(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        skip("the console on a node that is cut off", "it needs root")
        return
    # The thread stays in the new network, so it needs its own browser, and must end with the test.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(cut_off_follower, tmp_path).result()


def cut_off_follower(directory: Path) -> None:
    with machines(), ConsoleCluster(directory) as cluster:
        cluster.begin(MACHINES[:3])
        a, b, c = cluster.nodes.values()
        cluster.make_leader(c)
        grant = cluster.acquire("cut", "alice")
        with launched_browser() as browser, opened_context(browser, a.url) as context, watched_page(context) as page:
            visit(page, "/#/lock/cut", cluster.admin)
            expect_texts(page, "Held by alice", "alice got it")
            add_firewall_rule(a.host, f"ip saddr {{ {b.host}, {c.host} }} drop")
            cluster.revoke(grant)
            cluster.acquire("cut", "bob")
            expect_texts(page, "Held by bob", "bob got it", MOVED)

            # Now the browser reaches only the node that is cut off.
            b.kill()
            c.kill()
            expect_stale_holder(page, "alice")


@pytest.mark.parametrize("seconds", [600, 0.3], ids=["short TTL", "frequent handovers"])
def test_healthy_holder_is_never_shown_as_expired(cluster: ConsoleCluster, page: Page, seconds: float) -> None:
    lock, ttl_ms = f"healthy-{seconds}", 2_000
    # The loop also goes on if a busy machine lets the lease expire.
    holder = cluster.spawn(f"while true; do palisade lock {lock} --ttl 2s -- sleep {seconds}; done")
    answers: list[Response] = []
    page.on("response", lambda response: answers.append(response) if "/v1/locks?" in response.url else None)
    visit(page, f"/#/lock/{lock}", cluster.admin)
    shown, warnings = collect_texts(page, ".card .top > span"), collect_texts(page, ".card .top > .warn")
    for _ in range(3):
        page.wait_for_event("response", lambda response: "/v1/locks?" in response.url)
        expect(page.locator(".card .top > .good")).to_contain_text("renewed")

    # Without new answers, the page knows nothing of the renewals.
    page.route("**/v1/locks?*", lambda route: None)
    expect_texts(page, "The data below is stale")
    kill_group(holder)
    assert "expired" not in shown()
    remaining_ms = [it["remaining_ms"] for answer in answers for it in answer.json()["holders"]]
    assert not warnings() or min(remaining_ms) < ttl_ms / 2

"""Searches and events, where other locks fill the list and the stored events."""

from concurrent.futures import Executor

import pytest
from console_cluster import HOUR_MS, WAIT_MS, ConsoleCluster
from playwright.sync_api import Page, expect
from steps import expect_texts, visit


def hold_many(cluster: ConsoleCluster, pattern: str, count: int) -> None:
    for first in range(0, count, 1_000):
        names = [{"name": pattern.format(number)} for number in range(first, min(count, first + 1_000))]
        cluster.post("/v1/acquire", locks=names, owner="importer-10", ttl_ms=HOUR_MS)


@pytest.fixture(scope="module", autouse=True)
def locks(cluster: ConsoleCluster) -> None:
    cluster.run("palisade settings events_max=2000")
    cluster.revoke(cluster.acquire("forgotten/backup", "nightly-backup"))
    cluster.acquire("orders", "importer-1")
    hold_many(cluster, "customer/{}/orders", 5_000)


@pytest.mark.parametrize("text", ["orders", "ORDERS", "importer-1"])
def test_exact_match_comes_first(cluster: ConsoleCluster, page: Page, text: str) -> None:
    visit(page, "/", cluster.admin)
    page.get_by_role("searchbox").fill(text)
    expect(page.locator("tbody a").first).to_have_text("orders")
    expect(page.get_by_role("button", name="All")).to_have_text("All 5,001")


def test_exact_job_comes_before_failed_ones(cluster: ConsoleCluster, page: Page) -> None:
    for lock, result in [("eu/export", "failed"), ("export", "succeeded")]:
        cluster.finish(lock, cluster.start_job(lock, "cron"), result)
    visit(page, "/#/jobs", cluster.admin)
    expect(page.locator("tbody a")).to_have_text(["eu/export", "export"])
    page.get_by_role("searchbox").fill("export")
    expect(page.locator("tbody a")).to_have_text(["export", "eu/export"])


def test_search_finds_a_waiter(cluster: ConsoleCluster, page: Page, background: Executor) -> None:
    grant = cluster.acquire("wanted", "alice")
    waiter = background.submit(cluster.acquire, "wanted", "patient-walter", wait_ms=WAIT_MS)
    cluster.wait_for_queue("wanted", 1)
    visit(page, "/", cluster.admin)
    page.get_by_role("searchbox").fill("walter")
    expect(page.locator("tbody tr")).to_contain_text(["patient-walter waits"])
    expect(page.locator("tbody a")).to_have_text(["wanted"])
    cluster.revoke(grant)
    cluster.revoke(waiter.result())


def test_quiet_prefix_shows_its_events_during_a_burst(cluster: ConsoleCluster, page: Page) -> None:
    grant = cluster.acquire("quiet/report", "quentin")
    visit(page, "/#/events", cluster.admin)
    expect_texts(page, "quentin got quiet/report")
    hold_many(cluster, "burst/{}", 500)
    expect_texts(page, "Too many events to follow")

    page.get_by_role("searchbox").fill("quiet/")
    events = page.locator(".events td:last-child")
    expect(events).to_have_text(["quentin got quiet/report"])
    cluster.revoke(grant)
    expect(events).to_have_text(["quentin released quiet/report", "quentin got quiet/report"])


def test_record_continues_events_that_are_no_longer_stored(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/#/events", cluster.admin)
    page.get_by_role("searchbox").fill("forgotten/")
    expect_texts(page, "Earlier holds and waits")
    expect(page.get_by_role("row", name="forgotten/backup nightly-backup")).to_contain_text("released")
    expect(page.locator(".events")).to_have_count(0)


def test_forbidden_prefix_is_not_called_quiet(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/#/events", cluster.billing_reader)
    expect_texts(page, "No recent events")
    page.get_by_role("searchbox").fill("customer/")
    expect_texts(page, "The events cannot be read", "does not have")
    expect(page.get_by_text("No recent events")).to_be_hidden()

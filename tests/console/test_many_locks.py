"""This test needs an empty cluster and changes the browser's clock, so it has its own module."""

import re

from console_cluster import ConsoleCluster
from playwright.sync_api import Page, expect
from steps import DATE, expect_texts, follow, visit


def test_open_page_follows_10_000_grants(cluster: ConsoleCluster, page: Page) -> None:
    page.clock.install()
    visit(page, "/", cluster.admin)
    expect_texts(page, "No lock is held.")
    cluster.acquire("billing", "alice")
    expect(page.get_by_role("row", name="billing")).to_contain_text("alice")
    cluster.hold_10_000_locks()
    expect_texts(page, "All 10,001", "9,801 more are not shown")

    # Search by name and by owner.
    search, total = page.get_by_role("searchbox"), page.get_by_role("button", name="All")
    page.keyboard.press("/")
    expect(search).to_be_focused()
    search.fill("MANY/0777")
    expect(total).to_have_text("All 10")
    expect_texts(page, "many/07770", "many/07779", "batch-7000")
    search.fill("alice")
    expect(total).to_have_text("All 1")
    expect_texts(page, "billing")

    # The chart includes the requests, although they went to another node.
    follow(page, "Cluster")
    expect_texts(page, "Leader", "Follower")
    chart = page.locator(".chart", has_text="Lock requests per second")
    expect(chart.get_by_text("at most")).to_contain_text(re.compile("[1-9]"))
    top, *rest = (float(label.replace(",", "")) for label in chart.locator(".scale span").all_inner_texts())
    assert top > 0 and rest == [top / 2, 0]

    # After a burst, the page ignores events for 30 s.
    page.clock.fast_forward(30_000)
    follow(page, "Events")
    expect(page.locator(".events tr").first).to_have_text(re.compile(f"{DATE}batch-9000 got many/09999"))

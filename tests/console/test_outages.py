"""This test kills its cluster, so it has its own module."""

from console_cluster import ConsoleCluster
from playwright.sync_api import Page
from steps import expect_texts, follow, visit


def test_page_survives_node_failures_and_reports_them(cluster: ConsoleCluster, page: Page) -> None:
    cluster.finish("nightly", cluster.start_job("nightly", "cron"), "succeeded")
    visit(page, "/#/lock/idle", cluster.admin)
    expect_texts(page, "All 3 nodes are healthy.")

    cluster.nodes["a"].kill()
    expect_texts(page, "a is unreachable.", "If one more fails", "which served this page, is not available")
    cluster.acquire("after/failure", "carol")
    follow(page, "← Locks")
    page.get_by_role("searchbox").fill("carol")
    expect_texts(page, "after/failure")

    cluster.nodes["b"].kill()
    expect_texts(page, "No new lock is granted", "lost: 1 of 3 voters are reachable", "after/failure")
    page.goto("/#/lock/nightly")
    expect_texts(page, "It last succeeded")
    follow(page, "← Locks")

    cluster.nodes["c"].kill()
    expect_texts(page, "No node has responded for", "The data below is stale", "after/failure")

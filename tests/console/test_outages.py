"""This test kills its cluster, so it has its own module."""

from guarded_cluster import GuardedCluster
from playwright.sync_api import Page
from steps import expect_texts, follow, visit


def test_page_survives_node_failures_and_reports_them(cluster: GuardedCluster, page: Page) -> None:
    cluster.finish("nightly", cluster.start("nightly", "cron"), "succeeded")
    visit(page, "/#/lock/idle", cluster.admin)
    expect_texts(page, "All 3 nodes are healthy.")

    cluster.kill(0)
    expect_texts(page, "n0 is unreachable.", "If one more fails", "which served this page, is not available")
    cluster.acquire("after/failure", "carol")
    follow(page, "← Locks")
    page.get_by_role("searchbox").fill("carol")
    expect_texts(page, "after/failure")

    cluster.kill(1)
    expect_texts(page, "No new lock is granted", "lost: 1 of 3 voters are reachable", "after/failure")
    page.goto("/#/lock/nightly")
    expect_texts(page, "It last succeeded")
    follow(page, "← Locks")

    cluster.kill(2)
    expect_texts(page, "No node has responded for", "The data below is stale", "after/failure")

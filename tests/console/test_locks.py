"""Single locks and jobs. Each test uses its own names."""

import re
from concurrent.futures import Executor

import pytest
from console_cluster import WAIT_MS, ConsoleCluster
from lab.node import Rejected
from playwright.sync_api import Page, expect
from steps import DATE, SCRIPT, expect_texts, follow, force_release, sign_in, visit


def test_only_a_known_token_signs_in(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/", "guess")
    expect(page.get_by_role("alert")).to_contain_text("access token is not valid")
    sign_in(page, cluster.admin)
    expect(page.get_by_role("banner")).to_contain_text("ops")
    expect_texts(page, "All 3 nodes are healthy.")


def test_names_owners_and_values_are_never_markup(cluster: ConsoleCluster, page: Page) -> None:
    cluster.acquire(SCRIPT, "<img src=x onerror=alert(2)>", value="<b>bold</b>\u202e")
    visit(page, "/", cluster.admin)
    page.get_by_role("searchbox").fill("<script>")
    expect(page.locator("tbody tr")).to_have_text([re.compile("<img src=x")])
    follow(page, SCRIPT)
    expect(page.get_by_role("heading", level=1)).to_have_text(SCRIPT)
    expect_texts(page, "<b>bold</b>\\u{202e}")
    expect(page).to_have_title(f"{SCRIPT} · Palisade")
    expect(page.locator("script")).to_have_count(1)
    expect(page.locator("b img, dd b")).to_have_count(0)


def test_force_release_grants_the_next_request(cluster: ConsoleCluster, page: Page, background: Executor) -> None:
    cluster.acquire("contended/lock", "alice", value="step 1")
    visit(page, "/", cluster.admin)
    page.get_by_role("searchbox").fill("contended/")
    expect(page.get_by_role("button", name="All")).to_have_text("All 1")
    bob = background.submit(cluster.acquire, "contended/lock", "bob", wait_ms=WAIT_MS)
    expect(page.get_by_role("button", name="Contended")).to_have_text("Contended 1")
    follow(page, "contended/lock")
    expect_texts(page, "Held by alice", "1 request is waiting", "bob")

    page.get_by_role("button", name="Force-release…").click()
    expect(page.get_by_role("dialog")).to_contain_text("bob gets the lock next")
    force_release(page)
    expect_texts(page, "The lease of alice was revoked", "Held by bob", "alice lost it")
    expect(page.get_by_role("heading", name="History")).to_be_hidden()
    assert bob.result()["token"]


def test_writer_is_next_only_after_the_last_reader(cluster: ConsoleCluster, page: Page, background: Executor) -> None:
    for reader in ["rita", "ralph"]:
        cluster.acquire("document", reader, mode="shared")
    writer = background.submit(cluster.acquire, "document", "wanda", wait_ms=WAIT_MS)
    visit(page, "/#/lock/document", cluster.admin)
    expect_texts(page, "1 request is waiting")
    dialog = page.get_by_role("dialog")

    page.locator(".card", has_text="rita").get_by_role("button", name="Force-release…").click()
    expect(dialog).to_contain_text("ralph keeps the lock.wanda still waits")
    force_release(page)
    assert [waiter["owner"] for waiter in cluster.lock("document")["queue"]] == ["wanda"]

    expect(page.locator(".holder")).to_have_count(1)
    page.get_by_role("button", name="Force-release…").click()
    expect(dialog).to_contain_text("wanda gets the lock next")
    force_release(page)
    assert writer.result()["token"]


def test_all_16_holders_can_be_seen_and_released(cluster: ConsoleCluster, page: Page, background: Executor) -> None:
    owners = [f"worker-{number}" for number in range(1, 17)]
    grants = [cluster.acquire("pool", owner, mode="permits", limit=16) for owner in owners]
    cluster.post("/v1/acquire", lock="scratch", lease=grants[-1]["lease"])
    large = background.submit(cluster.acquire, "pool", "large", mode="permits", limit=16, permits=2, wait_ms=WAIT_MS)
    visit(page, "/#/lock/pool", cluster.admin)
    expect_texts(page, "1 request is waiting")
    holders, dialog = page.locator(".holders"), page.get_by_role("dialog")
    expect(holders.locator("td:first-child")).to_have_text(owners)
    expect(holders.get_by_role("button", name="Force-release…")).to_have_count(16)

    holders.get_by_role("row", name="worker-16").get_by_role("button").click()
    expect(dialog).to_contain_text("worker-16 also loses scratch")
    expect(dialog).to_contain_text("large still waits: it needs 2 permits, and only 1 will be free")
    force_release(page)
    expect(holders.locator("td:first-child")).to_have_text(owners[:-1])

    holders.get_by_role("row", name="worker-15").get_by_role("button").click()
    expect(dialog).to_contain_text("14 other holders keep the lock.large gets the lock next")
    force_release(page)
    assert large.result()["token"]


def test_only_the_delay_that_was_shown_is_ended(cluster: ConsoleCluster, page: Page) -> None:
    lock = "delayed/lock"
    cluster.revoke(cluster.acquire(lock, "alice", minimum_hold_ms=600_000))
    visit(page, "/#/lock/delayed%2Flock", cluster.admin)
    page.get_by_role("button", name="End this delay…").click()
    cluster.post("/v1/locks/end-delay", lock=lock)
    cluster.revoke(cluster.acquire(lock, "bob", minimum_hold_ms=3_000_000))
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="End the delay").click()
    expect(dialog).to_contain_text("has another delay by now")
    dialog.get_by_role("button", name="Cancel").click()

    expect(page.get_by_text(re.compile(r"Nobody can get it for another 4\d min"))).to_be_visible()
    page.get_by_role("button", name="End this delay…").click()
    dialog.get_by_role("button", name="End the delay").click()
    expect_texts(page, "It is free.")


def test_force_release_fails_if_the_lease_has_acquired_another_lock(cluster: ConsoleCluster, page: Page) -> None:
    grant = cluster.acquire("growing/first", "alice")
    visit(page, "/#/lock/growing%2Ffirst", cluster.admin)
    page.get_by_role("button", name="Force-release…").click()
    cluster.post("/v1/acquire", lock="growing/second", lease=grant["lease"])
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Force-release").click()
    expect(dialog).to_contain_text("has acquired growing/second meanwhile")


def test_list_shows_modes_and_permits(cluster: ConsoleCluster, page: Page) -> None:
    cluster.acquire("modes/single", "alice")
    cluster.acquire("modes/pool", "gina", mode="permits", limit=5, permits=2)
    cluster.acquire("modes/pool", "hank", mode="permits", limit=5, permits=1)
    visit(page, "/", cluster.admin)
    expect(page.get_by_role("row", name="modes/pool")).to_contain_text("3 of 5 permits")
    expect(page.get_by_role("row", name="modes/single")).to_contain_text("exclusive")


def test_readers_cannot_release_and_see_only_their_prefixes(cluster: ConsoleCluster, page: Page) -> None:
    for prefix in ["secret", "billing"]:
        cluster.finish(f"{prefix}/job", cluster.start_job(f"{prefix}/job", "cron"), "succeeded")
        cluster.acquire(f"{prefix}/lock", "bob")
    visit(page, f"{cluster.nodes['b'].url}/#/lock/billing%2Flock", cluster.reader)
    expect_texts(page, "Held by bob", "dashboard", "Leases")
    expect(page.get_by_text("Force-release")).to_be_hidden()

    page.get_by_role("button", name="sign out").click()
    sign_in(page, cluster.billing_reader)
    expect_texts(page, "Held by bob")
    follow(page, "← Locks")
    expect(page.get_by_role("button", name="All")).to_have_text("All 1")
    expect(page.get_by_role("table").get_by_role("link")).to_have_text(["billing/lock"])
    expect(page.get_by_role("link", name="Leases")).to_be_hidden()
    follow(page, "Jobs")
    expect(page.get_by_role("table").get_by_role("link")).to_have_text(["billing/job"])


def test_history_grows_and_outlives_the_hold(cluster: ConsoleCluster, page: Page, background: Executor) -> None:
    lock, run = "nightly", "<i>monday</i>"
    first = cluster.start_job(lock, "dave", once=run)
    visit(page, "/#/jobs", cluster.admin)
    expect(page.get_by_role("row", name=lock)).to_contain_text("dave no success running for", use_inner_text=True)
    follow(page, lock)
    expect_texts(page, "Held by dave", "It has no recorded success")

    cluster.finish(lock, first, "failed", message=SCRIPT)
    failure = rf"{DATE}\s+failed\s+{run}\s+1\s+dave\s+{first['token']}\t.+\s+{re.escape(SCRIPT)}"
    expect(page.locator(".history")).to_contain_text(re.compile(failure), use_inner_text=True)

    second = cluster.start_job(lock, "erin", once=run, retry_failed=True)
    frank = background.submit(cluster.start_job, lock, "frank", once=run, retry_failed=True, wait_ms=WAIT_MS)
    expect_texts(page, "1 request is waiting")
    cluster.finish(lock, second, "succeeded")
    expect_texts(page, "It is free.", "It last succeeded")
    expect_texts(page, "frank stopped waiting for it, because the run has succeeded")
    expect(page.get_by_role("row", name=f"succeeded {run} 2 erin")).to_be_visible()
    with pytest.raises(Rejected, match="run_done"):
        frank.result()


def test_events_omit_what_the_history_shows(cluster: ConsoleCluster, page: Page) -> None:
    for owner, result in [("dave", "failed"), ("erin", "succeeded")]:
        cluster.finish("weekly", cluster.start_job("weekly", owner), result)
    visit(page, "/#/job/weekly", cluster.admin)
    expect_texts(page, "It last succeeded")
    cluster.revoke(cluster.acquire("weekly", "ivan"))
    expect(page.locator(".events td:last-child")).to_have_text(["ivan released it", "ivan got it"])


def test_every_view_fits_on_a_phone(cluster: ConsoleCluster, page: Page) -> None:
    long, width = "x" * 200, 360
    cluster.acquire("long", long)
    cluster.acquire("short", "bob")
    cluster.finish(long, cluster.start_job(long, long, once=long[:128]), "failed", message=long)
    page.set_viewport_size({"width": width, "height": 740})
    visit(page, "/", cluster.admin)
    views = {"": long, "jobs": long, f"job/{long}": "History", "leases": long, "events": long}
    views |= {"cluster": "Follower", "lock/long": long, "lock/short": "still held"}
    views |= {"hottest": long, "hottest?by=owner": long, f"owner/{long}": "still held"}
    for view, text in views.items():
        page.goto(f"/#/{view}")
        expect(page.locator(f"#view-{re.split('[/?]', view)[0]}")).to_contain_text(text)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, view

"""The timeline of a lock, and the hottest locks. Each test uses its own names."""

import json
import re
import signal
import time
from datetime import datetime
from itertools import pairwise

import pytest
from cluster import eventually
from console_cluster import WAIT_MS, ConsoleCluster
from lab.node import Json, Rejected
from playwright.sync_api import Locator, Page, Request, expect
from steps import DATE, SCRIPT, expect_texts, follow, visit


def span_rows(page: Page) -> Locator:
    return page.locator(".spans tbody tr:not(.stalled)")


def record(cluster: ConsoleCluster, lock: str) -> Json:
    return dict(json.loads(cluster.nodes["c"].get(f"/v1/record?lock={lock}")))


def let_expire(cluster: ConsoleCluster, lock: str, owner: str) -> None:
    cluster.post("/v1/acquire", lock=lock, owner=owner, ttl_ms=2_000)
    eventually(f"the lease of {owner} expires", lambda: not cluster.lock(lock)["holders"])


def test_free_lock_shows_who_held_it_and_why_each_hold_ended(cluster: ConsoleCluster, page: Page) -> None:
    grant = cluster.acquire("tenant", "alice")
    with pytest.raises(Rejected):
        cluster.acquire("tenant", SCRIPT, wait_ms=100)
    cluster.revoke(grant)
    let_expire(cluster, "tenant", "carol")
    cluster.acquire("tenant", "dave", wait_ms=WAIT_MS)
    cluster.run("palisade force-release tenant --now --yes")

    visit(page, "/", cluster.reader)
    page.get_by_role("searchbox").fill("tenant")
    follow(page, "Open the timeline of the lock “tenant”")
    expect_texts(page, "It is free.")
    clock = r"(\S+ )?\d\d:\d\d:\d\d"
    rows = [
        rf"dave\tadmin\t.+\t{clock}\tlost: an administrator revoked the lease at {clock}",
        rf"carol\tadmin\t\d+ m?s\t{clock}\tlost: the lease expired",
        r"alice\tadmin\t.+\treleased",
        rf"{re.escape(SCRIPT)}\tadmin\t.+\twait timed out",
    ]
    expect(span_rows(page)).to_have_text([re.compile(rf"^{DATE}\t{row}") for row in rows], use_inner_text=True)
    for kind, count in {"loss": 2, "hold": 1, "failed-wait": 1, "missing": 1}.items():
        expect(page.locator(f".track .{kind}")).to_have_count(count)
    expect_texts(page, "the record had not begun")


def test_end_time_says_who_held_the_lock_then(cluster: ConsoleCluster, page: Page) -> None:
    grant = cluster.acquire("shift", "early")
    # The field has whole seconds, so the hold must contain one.
    second = int(time.time()) + 2
    eventually("that second is over", lambda: time.time() > second + 1)
    cluster.revoke(grant)
    cluster.acquire("shift", "late")
    visit(page, "/#/lock/shift", cluster.admin)
    expect(span_rows(page)).to_contain_text(["late", "early"])

    then = datetime.fromtimestamp(second).astimezone()
    page.get_by_label("until").fill(f"{then:%Y-%m-%dT%H:%M:%S}".removesuffix(":00"))
    page.get_by_role("button", name="15 min").click()
    page.reload()
    expect_texts(page, f"At {then:%Y-%m-%d %H:%M:%S}, it was held by early.")
    expect(span_rows(page)).to_contain_text(["early"])
    expect(span_rows(page)).to_have_count(1)
    expect(page.get_by_role("button", name="15 min")).to_have_attribute("aria-pressed", "true")

    page.get_by_label("until").fill("2020-01-01T03:12")
    expect_texts(page, "No hold is recorded at 2020-01-01 03:12:00", "the record had not begun")
    page.get_by_role("button", name="now").click()
    expect(span_rows(page)).to_have_count(2)
    expect(page.get_by_label("until")).to_have_value(re.compile("^(?!2020)"))


def test_timeline_shows_a_stall(cluster: ConsoleCluster, page: Page) -> None:
    _, b, c = cluster.nodes.values()
    cluster.make_leader(c)
    cluster.acquire("stalled", "alice")
    b.process.send_signal(signal.SIGSTOP)
    time.sleep(4)
    b.process.send_signal(signal.SIGCONT)
    eventually("b reports its stall", lambda: record(cluster, "stalled")["coverage"]["stalls"])
    visit(page, "/#/lock/stalled", cluster.admin)
    expect(page.get_by_role("row", name="Node b was paused for").first).to_be_visible()
    expect(page.get_by_role("img", name="Node b was paused for").first).to_be_visible()


def test_range_with_more_than_one_page_leads_to_earlier_holds(cluster: ConsoleCluster, page: Page) -> None:
    for number in range(5):
        cluster.revoke(cluster.acquire("paged", f"holder-{number}"))
    page.route("**/v1/record?*", lambda route: route.continue_(url=f"{route.request.url}&page_size=3"))
    visit(page, "/#/lock/paged", cluster.admin)
    expect(span_rows(page)).to_contain_text(["holder-4", "holder-3", "holder-2"])
    expect_texts(page, "Not loaded")
    page.get_by_role("button", name="Show earlier ones").click()
    expect(span_rows(page)).to_contain_text(["holder-1", "holder-0"])
    expect(span_rows(page).filter(has_text="holder-2")).to_have_count(0)
    page.get_by_role("button", name="Show the latest").click()
    expect(span_rows(page)).to_contain_text(["holder-4", "holder-3", "holder-2"])


def test_record_is_not_read_with_each_refresh(cluster: ConsoleCluster, page: Page) -> None:
    requests: list[Request] = []
    page.on("requestfinished", lambda request: requests.append(request) if "/v1/record" in request.url else None)
    visit(page, "/#/lock/polled", cluster.admin)
    expect_texts(page, "No hold or failed wait is recorded")
    cluster.acquire("polled", "alice")
    expect(span_rows(page)).to_contain_text(["still held"])
    starts_ms = [request.timing["startTime"] for request in requests]
    assert min(later - earlier for earlier, later in pairwise(starts_ms)) > 9_900


def test_hottest_are_sorted_and_lead_to_timelines(cluster: ConsoleCluster, page: Page) -> None:
    for _ in range(3):
        cluster.revoke(cluster.acquire("hot/busy", "worker-10"))
    let_expire(cluster, "hot/lost", "worker-1")
    cluster.acquire("hot/awaited", "keeper")
    with pytest.raises(Rejected):
        cluster.acquire("hot/awaited", "waiter", wait_ms=1_000)
    visit(page, "/#/hottest", cluster.admin)
    page.get_by_role("searchbox").fill("hot/")
    names = page.locator("tbody a")
    expect(names).to_have_count(3)
    for sort, first in {"Grants": "hot/busy", "Wait time": "hot/awaited", "Losses": "hot/lost"}.items():
        page.get_by_role("button", name=sort).click()
        expect(names.first).to_have_text(first)
    expect(page.get_by_role("row", name="hot/awaited")).to_contain_text("1 wait, 1 failed")

    page.get_by_role("button", name="24 h").click()
    follow(page, "hot/lost")
    expect(span_rows(page)).to_contain_text(["lost: the lease expired"])
    expect(page.get_by_role("button", name="24 h")).to_have_attribute("aria-pressed", "true")

    page.go_back()
    page.get_by_role("button", name="By owner").click()
    expect(names.first).to_have_text("worker-1")
    follow(page, "worker-1")
    expect(span_rows(page).get_by_role("link")).to_have_text(["hot/lost"])


def test_record_shows_only_the_prefixes_of_the_token(cluster: ConsoleCluster, page: Page) -> None:
    for lock in ["billing/run", "private/run"]:
        cluster.revoke(cluster.acquire(lock, "both"))
    visit(page, "/#/hottest", cluster.billing_reader)
    expect(page.locator("tbody a")).to_have_text(["billing/run"])
    page.goto("/#/owner/both")
    expect(span_rows(page).get_by_role("link")).to_have_text(["billing/run"])

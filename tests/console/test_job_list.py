"""A few jobs with problems among 200 healthy ones. The tests only read."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from console_cluster import HOUR_MS, ConsoleCluster
from lab.node import Json
from playwright.sync_api import Page, expect
from steps import DATE, expect_texts, follow, visit


@pytest.fixture(scope="module", autouse=True)
def jobs(cluster: ConsoleCluster) -> None:
    now = int(time.time() * 1000)

    def start(lock: str, hours_ago: float, owner: str = "cron") -> Json:
        """Starts a run of an hourly job, which has half an hour for each run."""
        scheduled = now - int(hours_ago * HOUR_MS)
        return cluster.start_job(
            lock,
            owner,
            once=f"<{hours_ago}>",
            scheduled_unix_ms=scheduled,
            next_scheduled_unix_ms=scheduled + HOUR_MS,
            next_due_unix_ms=scheduled + HOUR_MS + HOUR_MS // 2,
        )

    # Its half hour is over in 7 s.
    start("stuck", 0.498)
    with ThreadPoolExecutor(8) as executor:
        healthy = [f"fine/{number:03}" for number in range(200)]
        list(executor.map(lambda lock: cluster.finish(lock, start(lock, 0), "succeeded"), healthy))
    owner = "report-28934712-x7k2p.eu-west.example.com:4711"
    for hours_ago, result in [(9, "succeeded"), (8, "failed"), (5, "succeeded")]:
        cluster.finish("nightly/report", start("nightly/report", hours_ago, owner), result, message="word " * 102)
    run = start("killed", 0)
    cluster.post("/v1/history/note", lock="killed", lease=run["lease"], token=run["token"], note="killed by SIGKILL")
    cluster.revoke(run)
    cluster.finish("retired", start("retired", 4), "succeeded")
    cluster.post("/v1/history/retire", lock="retired")


def find_one_job(page: Page, text: str, lock: str) -> None:
    page.get_by_role("searchbox").fill(text)
    expect(page.locator("tbody a")).to_have_text([lock])
    expect(page.locator(".counts")).to_have_text(re.compile("^1 job(?!s)"))


def test_search_matches_any_part_of_name_or_last_owner(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/#/jobs", cluster.admin)
    find_one_job(page, "retired", "retired")
    expect(page.get_by_role("cell").last).to_have_text("retired")
    for text in ["X7K2P", "report"]:
        page.get_by_role("searchbox").fill("nothing")
        expect_texts(page, "No job")
        find_one_job(page, text, "nightly/report")


def test_missed_run_is_a_gap_in_marks_and_history(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/#/jobs", cluster.admin)
    find_one_job(page, "report", "nightly/report")
    marks = page.get_by_role("table").get_by_role("img")
    missed = "missed, once or more"
    titles = ["succeeded, run <9>", "failed, run <8>", missed, "succeeded, run <5>", missed]
    expect(marks).to_have_count(len(titles))
    for index, title in enumerate(titles):
        expect(marks.nth(index)).to_have_attribute("title", re.compile(f"^{title}(, began {DATE})?$"))
    marks.first.click()
    expect_texts(page, "It is overdue for 3 h")
    expect(page.locator(".history tr")).to_contain_text(["<5>", "runs were missed here", "<8>", "<9>"])
    expect(page.get_by_text("were missed")).to_have_count(1)


def test_long_messages_do_not_wrap_dates_and_owners(cluster: ConsoleCluster, page: Page) -> None:
    page.set_viewport_size({"width": 1000, "height": 740})
    visit(page, "/#/job/nightly%2Freport", cluster.admin)
    rows = page.locator(".history tbody tr:not(.reason)")
    expect(rows).to_have_count(4)
    assert max(rows.evaluate_all("rows => rows.map(row => row.offsetHeight)")) < 45


def test_escape_returns_to_the_same_search(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/#/jobs", cluster.admin)
    find_one_job(page, "report", "nightly/report")
    follow(page, "nightly/report")
    expect(page.get_by_role("heading", name="History")).to_be_visible()
    page.keyboard.press("Escape")
    expect_texts(page, "Last runs")
    expect(page.get_by_role("searchbox")).to_have_value("report")
    expect(page.locator("tbody a")).to_have_text(["nightly/report"])


def test_jobs_with_problems_come_first(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/#/jobs", cluster.admin)
    expect_texts(page, "204 jobs", "1 hanging", "1 overdue", "1 failed", "4 more are not shown")
    rows = [
        "^stuck.*hanging",
        "^nightly/report.*overdue for 3 h",
        "^killed.*unfinished .*killed by SIGKILL",
        "^fine/000.*succeeds within 1 h",
    ]
    for index, row in enumerate(rows):
        expect(page.locator("tbody tr").nth(index)).to_have_text(re.compile(row))

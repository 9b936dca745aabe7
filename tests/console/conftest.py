"""Each test has its own page. The tests of a module share a cluster, and do not depend on their order."""

import shutil
from collections.abc import Iterator
from concurrent.futures import Executor, ThreadPoolExecutor

import pytest
from cluster import PATIENCE
from console_cluster import ConsoleCluster
from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Dialog, Page, expect, sync_playwright

REPORT_POLICY_VIOLATIONS = """
addEventListener('securitypolicyviolation', (it) => reportError(new Error(`violation of ${it.effectiveDirective}`)));
"""

expect.set_options(timeout=PATIENCE * 1000)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    chromium = shutil.which("chromium")
    assert chromium, "Chromium is missing: `scripts/set-up test` installs it"
    with sync_playwright() as playwright:
        with playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu"]) as browser:
            yield browser


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleCluster]:
    with ConsoleCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.begin()
        yield cluster


@pytest.fixture(scope="module")
def context(browser: Browser, cluster: ConsoleCluster) -> Iterator[BrowserContext]:
    """Tests can share it, because the console stores nothing outside its tab."""
    with browser.new_context(base_url=cluster.nodes["a"].url, ignore_https_errors=True) as context:
        context.set_default_timeout(PATIENCE * 1000)
        context.add_init_script(REPORT_POLICY_VIOLATIONS)
        # This tab keeps the window open, because a new window for each test is slow.
        context.new_page()
        yield context


@pytest.fixture
def page(context: BrowserContext) -> Iterator[Page]:
    """Fails the test if a script throws, calls `alert`, or violates the content security policy."""
    problems: list[str] = []

    def report_dialog(dialog: Dialog) -> None:
        problems.append(f"{dialog.type}: {dialog.message}")
        dialog.dismiss()

    def report_logged_error(message: ConsoleMessage) -> None:
        # Playwright's clock catches and logs exceptions in timers. Failed requests are logged without arguments.
        if message.type == "error" and message.args:
            problems.append(message.text)

    with context.new_page() as page:
        page.on("pageerror", lambda error: problems.append(error.stack or error.message))
        page.on("dialog", report_dialog)
        page.on("console", report_logged_error)
        yield page
        # pytest shows this only for a failed test.
        print(page.locator("html").inner_text())
    assert not problems


@pytest.fixture
def background() -> Iterator[Executor]:
    """For a request that must stay open while it waits for a lock."""
    with ThreadPoolExecutor() as executor:
        yield executor

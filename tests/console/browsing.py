"""Starts Chromium, and watches its pages for errors."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from cluster import PATIENCE
from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Dialog, Page, sync_playwright

REPORT_POLICY_VIOLATIONS = """
addEventListener('securitypolicyviolation', (it) => reportError(new Error(`violation of ${it.effectiveDirective}`)));
"""


@contextmanager
def launched_browser() -> Iterator[Browser]:
    chromium = shutil.which("chromium")
    assert chromium, "Chromium is missing: `scripts/set-up test` installs it"
    with sync_playwright() as playwright:
        with playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu"]) as browser:
            yield browser


@contextmanager
def opened_context(browser: Browser, url: str) -> Iterator[BrowserContext]:
    with browser.new_context(base_url=url, ignore_https_errors=True) as context:
        context.set_default_timeout(PATIENCE * 1000)
        context.add_init_script(REPORT_POLICY_VIOLATIONS)
        yield context


@contextmanager
def watched_page(context: BrowserContext) -> Iterator[Page]:
    """Fails if a script throws, calls `alert`, or violates the content security policy."""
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
        try:
            yield page
        finally:
            # pytest shows this only for a failed test.
            print(page.locator("html").inner_text())
    assert not problems, problems

"""Steps and texts that several modules use."""

from collections.abc import Callable

from playwright.sync_api import Page, expect

DATE = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"
SCRIPT = "<script>alert(1)</script>"
COLLECT_TEXTS = """selector => {
  const texts = new Set();
  const collect = () => document.querySelectorAll(selector).forEach((element) => texts.add(element.textContent));
  const changes = { subtree: true, childList: true, characterData: true, attributes: true };
  new MutationObserver(collect).observe(document, changes);
  collect();
  return texts;
}"""


def sign_in(page: Page, token: str) -> None:
    expect(page.get_by_text("This cluster requires an access token")).to_be_visible()
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")


def visit(page: Page, url: str, token: str) -> None:
    page.goto(url)
    sign_in(page, token)


def follow(page: Page, link: str) -> None:
    page.get_by_role("link", name=link, exact=True).click()


def expect_texts(page: Page, *texts: str) -> None:
    for text in texts:
        expect(page.locator("body")).to_contain_text(text, use_inner_text=True)


def force_release(page: Page) -> None:
    """Confirms the open dialog, without a delay."""
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Release it immediately").check()
    dialog.get_by_role("button", name="Force-release").click()
    expect(dialog).to_be_hidden()


def collect_texts(page: Page, selector: str) -> Callable[[], set[str]]:
    """Returns a function that says which texts these elements have had since now, however briefly."""
    texts = page.evaluate_handle(COLLECT_TEXTS, selector)
    return lambda: set(texts.evaluate("texts => [...texts]"))

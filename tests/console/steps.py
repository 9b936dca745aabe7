"""Steps and texts that several modules use."""

from playwright.sync_api import Page, expect

DATE = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"
SCRIPT = "<script>alert(1)</script>"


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

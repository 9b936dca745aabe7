"""What the page shows when its access token is wrong, is revoked, or expires."""

import pytest
from console_cluster import ConsoleCluster
from playwright.sync_api import Page, expect
from steps import collect_texts, expect_texts, follow, sign_in, visit


@pytest.fixture(scope="module", autouse=True)
def locks(cluster: ConsoleCluster) -> None:
    cluster.acquire("secret/plan", "secret-agent")
    cluster.acquire("billing/invoices", "bob")


def test_narrower_token_sees_nothing_of_a_revoked_one(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/", cluster.add_token("former", "--role admin"))
    follow(page, "secret/plan")
    page.get_by_role("button", name="Force-release…").click()
    expect(page.get_by_role("dialog")).to_contain_text("secret-agent")
    cluster.run("palisade token remove former --yes")
    expect(page.get_by_role("alert")).to_contain_text("no longer valid")
    expect(page.locator("dialog")).to_have_count(0)

    page.goto("/#/")
    shown = collect_texts(page, "body")
    # Without a new list, the page has time to show the former one.
    page.route("**/console/locks?*", lambda route: route.abort())
    sign_in(page, cluster.billing_reader)
    expect(page.get_by_role("banner")).to_contain_text("billing")
    page.unroute("**/console/locks?*")
    expect(page.get_by_role("table").get_by_role("link")).to_have_text(["billing/invoices"])
    page.goto("/#/lock/secret%2Fplan")
    expect_texts(page, "does not have")
    assert [text for text in shown() if "secret-agent" in text] == []


def test_token_that_expires_signs_out(cluster: ConsoleCluster, page: Page) -> None:
    old = cluster.add_token("expiring", "--role read")
    visit(page, "/#/lock/secret%2Fplan", old)
    expect_texts(page, "Held by secret-agent")
    # This sets the date at which the old token expires, however long the steps above have taken.
    cluster.run("palisade token rotate expiring --overlap 1s --out expiring.token")
    expect(page.get_by_role("alert")).to_contain_text("no longer valid")
    expect(page.locator("body")).not_to_contain_text("secret-agent")
    assert page.evaluate("sessionStorage.length") == 0

    sign_in(page, cluster.read_token("expiring"))
    expect_texts(page, "Held by secret-agent")


def test_expired_token_is_called_expired(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/", cluster.add_token("brief", "--role read --expires 1s"))
    expect(page.get_by_role("alert")).to_contain_text("expired")


def test_curly_quote_is_an_error_at_the_field(cluster: ConsoleCluster, page: Page) -> None:
    visit(page, "/", f"“{cluster.admin}”")
    field = page.get_by_label("Token")
    expect(field).to_have_attribute("aria-invalid", "true")
    expect(field).to_have_accessible_description(
        "An access token cannot contain “ (character 1). Copy it again, without quotes."
    )
    page.reload()
    sign_in(page, cluster.admin)
    expect_texts(page, "secret/plan")


def test_stored_token_with_a_curly_quote_is_discarded(page: Page) -> None:
    page.goto("/")
    expect_texts(page, "requires an access token")
    page.evaluate("sessionStorage.setItem('palisade.token', 'stored”')")
    page.reload()
    expect(page.get_by_role("alert")).to_contain_text("cannot contain ” (character 7)")


def test_signing_out_needs_no_node(cluster: ConsoleCluster, page: Page) -> None:
    page.goto("/")
    expect_texts(page, "requires an access token")
    page.route("**/v1/cluster", lambda route: route.abort())
    sign_in(page, cluster.admin)
    expect_texts(page, "No node has responded")
    page.get_by_role("button", name="sign out").click()
    expect_texts(page, "requires an access token")

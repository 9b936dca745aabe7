"""Each test has its own page. The tests of a module share a cluster, and do not depend on their order."""

from collections.abc import Iterator
from concurrent.futures import Executor, ThreadPoolExecutor

import pytest
from browsing import launched_browser, opened_context, watched_page
from cluster import PATIENCE
from console_cluster import ConsoleCluster
from playwright.sync_api import Browser, BrowserContext, Page, expect

expect.set_options(timeout=PATIENCE * 1000)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    with launched_browser() as browser:
        yield browser


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleCluster]:
    with ConsoleCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.begin()
        yield cluster


@pytest.fixture(scope="module")
def context(browser: Browser, cluster: ConsoleCluster) -> Iterator[BrowserContext]:
    """Tests can share it, because the console stores nothing outside its tab."""
    with opened_context(browser, cluster.nodes["a"].url) as context:
        # This tab keeps the window open, because a new window for each test is slow.
        context.new_page()
        yield context


@pytest.fixture
def page(context: BrowserContext) -> Iterator[Page]:
    with watched_page(context) as page:
        yield page


@pytest.fixture
def background() -> Iterator[Executor]:
    """For a request that must stay open while it waits for a lock."""
    with ThreadPoolExecutor() as executor:
        yield executor

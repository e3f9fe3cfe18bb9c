"""Spring Boot on Lettuce and on Jedis. `java/apps/WebApplication.java` has the site."""

import copy
import itertools
from collections.abc import Iterator

import pytest
from browser import Browser
from drivers import MODES, Driver, RequestError, seeds
from queues import wait_until

# With this many keys, every node is almost certainly the master of one.
KEYS = 20


@pytest.fixture(scope="module", params=itertools.product(["Lettuce", "Jedis"], MODES), ids="-".join)
def site(request: pytest.FixtureRequest, java: Driver, ports_with_offset: list[int]) -> Iterator[int]:
    """The HTTP port of the site."""
    library, mode = request.param
    with java.client(library, mode, seeds(mode, ports_with_offset)) as client:
        yield client("port")


def test_a_login_moves_the_session_to_a_new_id(site: int) -> None:
    for _ in range(KEYS):
        browser, duplicate = Browser(site), Browser(site)
        browser.form("/login")
        duplicate.cookies.set_cookie(copy.copy(*browser.cookies))
        assert browser.log_in() == "ada 1"
        assert browser.session_id() != duplicate.session_id()
        assert browser.load("/") == "ada 2"
        with pytest.raises(RequestError, match="401"):
            duplicate.load("/")


def test_a_logout_deletes_the_session(site: int) -> None:
    browser, duplicate = Browser(site), Browser(site)
    browser.log_in()
    duplicate.cookies.set_cookie(copy.copy(*browser.cookies))
    assert duplicate.load("/") == "ada 2"
    browser.load("/logout", browser.form("/logout"))
    with pytest.raises(RequestError, match="401"):
        duplicate.load("/")


def test_a_cache_keeps_evicts_and_clears_its_entries(site: int, key: str) -> None:
    browser = Browser(site)
    browser.log_in()

    def pages() -> list[str]:
        return [browser.load(f"/pages/{key}-{number}") for number in range(KEYS)]

    # On Lettuce, Spring changes a cache in the background.
    wait_until(lambda: pages() == pages(), "the cache has every page")
    cached = pages()
    browser.load(f"/evict/{key}-0")
    wait_until(lambda: pages()[0] != cached[0], "the first page is new")
    assert pages()[1:] == cached[1:]
    browser.load("/clear")
    wait_until(lambda: set(pages()).isdisjoint(cached), "every page is new")


def test_the_health_check_reports_up(site: int) -> None:
    assert Browser(site).redis_health()["status"] == "UP"

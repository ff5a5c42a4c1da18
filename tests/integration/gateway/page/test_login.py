"""The login form says why a key does not work, and why a login has ended."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import UUID

import pytest

from chaos.live.node import LiveNode
from tests.integration.gateway import test_callers
from tests.integration.gateway.page.looking import looking
from tests.integration.gateway.page.test_actions import KEYS, log_in
from tests.integration.gateway.rest_node import REST, rest_node
from tests.integration.gateway.test_proxy import write_keys
from tests.nodes import bring_up

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

FOCUSED_KEY_FIELD = "input#key:focus"


@pytest.fixture(scope="module")
def url(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with rest_node(tmp_path_factory.mktemp("login"), test_callers.auth(KEYS)) as (node, _):
        yield f"http://{node.addresses()['rest']}/"


def test_a_refused_key_can_be_typed_over_without_the_mouse(browser: Browser, url: str) -> None:
    with looking(browser, url) as page:
        page.locator(FOCUSED_KEY_FIELD).wait_for()
        page.keyboard.type("hand\n")
        page.get_by_text("This key is for workers. Log in with a viewer").wait_for()
        assert page.context.cookies() == []
        page.keyboard.type("boss\n")
        page.locator("h1#title:focus").wait_for()
        page.get_by_role("button", name="Log out").press("Enter")
        page.locator(FOCUSED_KEY_FIELD).wait_for()


def test_a_login_or_logout_without_an_answer_says_so(browser: Browser, url: str) -> None:
    with looking(browser, url) as page:
        page.route("**/page/session", lambda route: route.abort())
        log_in(page, "boss")
        page.get_by_text("This node is not responding.").wait_for()

        page.unroute("**/page/session")
        log_in(page, "boss")
        page.get_by_role("button", name="Log out").wait_for()
        page.route("**/page/session", lambda route: route.abort())
        page.get_by_role("button", name="Log out").click()
        page.get_by_text("You are still logged in.").wait_for()


def test_a_login_whose_key_is_revoked_ends_with_the_reason(
    browser: Browser, tmp_path: Path
) -> None:
    config = tmp_path / "keys.yaml"
    write_keys(config, "boss", "guest")
    with LiveNode(tmp_path, REST) as node:
        node.config = config
        bring_up(node)
        url = f"http://{node.addresses()['rest']}/"
        with looking(browser, url) as page:
            log_in(page, "guest")
            page.get_by_role("button", name="Log out").wait_for()
            write_keys(config, "boss")
            os.kill(node.pid, signal.SIGHUP)
            page.get_by_text("Your login has ended.").wait_for()
            page.reload()
            page.get_by_text("The key was revoked").wait_for()


def test_no_view_tells_a_restricted_key_that_nothing_exists(browser: Browser, url: str) -> None:
    addresses = ["", "tasks", "queues", "names", "failures", "workflows", "schedules", "limits"]
    addresses += ["workers", "search?q=4711", "queues/shop", f"tasks/{UUID(int=1)}"]
    with looking(browser, url) as page:
        log_in(page, "mailer")
        page.get_by_role("button", name="Log out").wait_for()
        for address in addresses:
            page.goto(f"{url}#/{address}")
            page.reload()
            notes = page.locator("main .empty, main .notice.bad")
            notes.filter(has_text="Your key").first.wait_for()
            assert notes.filter(has_not_text="key").all_inner_texts() == [], address

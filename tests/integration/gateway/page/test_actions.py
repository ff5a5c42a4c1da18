"""What people do from the page: it asks first, the node does it, and the audit log names them."""

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

import httpx
import pytest

import taskq
from chaos.live.node import LiveNode
from tests.integration.gateway import test_callers
from tests.integration.gateway.page.looking import NARROW, confirm, looking
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

HOSTILE = "<img src=x onerror=alert(1)><b>bold</b>"
# More than one request acts on.
DEAD = 600
KEYS = {
    "boss": ("admin", "*"),
    "mailer": ("producer", "mail*"),
    "hand": ("worker", "*"),
    "guest": ("viewer", "*"),
}


auth = partial(test_callers.auth, KEYS)


def fail(client: taskq.Client, count: int, error: str, name: str = "send") -> list[Any]:
    """Tasks that a worker has failed for good."""
    tasks = [client.submit("mail", b"[]", name=name, max_retries=0) for _ in range(count)]
    worker = client.worker(name=HOSTILE)
    worker.register()
    while claimed := worker.claim(["mail"], max_tasks=count):
        for task in claimed:
            worker.fail(task, error)
    return tasks


class Office:
    """A node that is asked for keys, a client that may do everything, and where the page is."""

    def __init__(self, node: LiveNode, client: taskq.Client) -> None:
        self.node = node
        self.client = client
        self.url = f"http://{node.addresses()['rest']}/"

    def audited(self, act: str) -> list[dict[str, Any]]:
        """Lines of the audit log about an act."""
        found = self.node.log_lines()
        return [line for line in found if line.get("logger") == "audit" and line["message"] == act]


@pytest.fixture(scope="module")
def office(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    folder = tmp_path_factory.mktemp("office")
    with (
        rest_node(folder, auth()) as (node, _),
        taskq.Client(f"taskq://boss@{node.addresses()['broker']}") as client,
    ):
        yield Office(node, client)


def log_in(page: Any, key: str) -> None:
    page.get_by_label("API key").fill(key)
    page.get_by_role("button", name="Log in").click()


def test_a_group_of_failures_is_tried_again(browser: Browser, office: Office) -> None:
    fail(office.client, DEAD, "ValueError: page 7 has no text")
    (other,) = fail(office.client, 1, "ValueError: another cause")
    with looking(browser, office.url) as page:
        log_in(page, "boss")
        page.get_by_role("link", name="Failures", exact=True).click()
        page.get_by_role("button", name="Retry: ValueError: page").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_text(f"{DEAD} dead tasks of send").wait_for()
        dialog.get_by_role("button", name="Dismiss").click()
        assert office.client.stats().states["dead"] == DEAD + 1
        page.get_by_role("button", name="Retry: ValueError: page").click()
        confirm(page, "Retry")
        page.get_by_text(f"{DEAD} tasks are queued again.").wait_for()
    assert [task.id for task in office.client.dead()] == [other.id]
    lines = office.audited("ActOnTasks")
    assert {line["who"] for line in lines} == {"boss"}
    assert all(line["client"].startswith("127.0.0.1:") for line in lines)
    assert sum(line["done"] for line in lines) == DEAD
    office.client.delete_dead([other.id])
    office.client.purge_queue("mail")


def test_a_queue_is_paused_and_resumed(browser: Browser, office: Office) -> None:
    office.client.submit("reports")
    with looking(browser, office.url) as page:
        log_in(page, "boss")
        page.get_by_role("button", name="Pause reports").click()
        confirm(page, "Pause")
        page.get_by_text("reports is paused.").wait_for()
        assert {queue.name: queue.paused for queue in office.client.queues()}["reports"]
        page.get_by_role("button", name="Resume reports").click()
        confirm(page, "Resume")
        page.get_by_text("reports is resumed.").wait_for()
    assert office.audited("PauseQueue")[0]["who"] == "boss"


def test_a_task_is_cancelled_by_its_id(browser: Browser, office: Office) -> None:
    task = office.client.submit("mail", name="late", delay=3600)
    with looking(browser, office.url) as page:
        log_in(page, "boss")
        page.get_by_label("Find a task by its id").fill(str(task.id))
        page.keyboard.press("Enter")
        page.get_by_text("It is scheduled, and can start in").wait_for()
        page.get_by_role("button", name="Cancel task").click()
        confirm(page, "Cancel task")
        page.get_by_text("The task is cancelled.").wait_for()
    (line,) = until(lambda: office.audited("CancelTask"), "it is in the audit log")
    assert line["task_id"] == str(task.id)
    assert line["client"].startswith("127.0.0.1:")


def test_what_people_wrote_stays_text(browser: Browser, office: Office) -> None:
    (task,) = fail(office.client, 1, f"Traceback\n  {HOSTILE}\nValueError: {HOSTILE}", HOSTILE)
    with looking(browser, office.url) as page:
        page.on("dialog", lambda _: pytest.fail("a script ran"))
        log_in(page, "boss")
        for address in (
            "#/failures",
            "#/queues/mail?state=dead",
            f"#/tasks/{task.id}",
            "#/workers",
        ):
            page.goto(office.url + address)
            page.get_by_text("<b>bold</b>").first.wait_for()
            assert page.locator("img, main b b").count() == 0
        page.goto(f"{office.url}#/queues?find={HOSTILE}")
        page.get_by_text(f"Queues matching “{HOSTILE}”").wait_for()
    office.client.delete_dead([task.id])


def test_a_key_sees_and_does_what_it_may(browser: Browser, office: Office) -> None:
    office.client.submit("mail")
    office.client.submit("secret")
    with looking(browser, office.url) as page:
        log_in(page, "wrong")
        page.get_by_text("the API key is not known to this node").wait_for()
        log_in(page, "hand")
        page.get_by_text("This key is for workers.").wait_for()
        log_in(page, "mailer")
        page.get_by_role("link", name="mail", exact=True).wait_for()
        assert page.get_by_text("secret").count() == 0
        assert page.get_by_role("button", name="Pause").count() == 0
        cookies = page.context.cookies()
        assert [(one["httpOnly"], one["sameSite"]) for one in cookies] == [(True, "Strict")]
        assert "mailer" not in str(cookies)
        page.reload()
        page.get_by_role("link", name="mail", exact=True).wait_for()
        page.get_by_role("button", name="Log out").click()
        page.get_by_text("You are logged out.").wait_for()
        assert page.context.cookies() == []
        page.reload()
        page.get_by_label("API key").wait_for()


def test_the_login_and_a_question_have_no_barrier(browser: Browser, office: Office) -> None:
    from axe_playwright_python.sync_playwright import Axe

    office.client.submit("mail")
    for scheme in ("light", "dark"):
        with looking(browser, office.url, color_scheme=scheme, viewport=NARROW) as page:
            page.get_by_label("API key").wait_for()
            login = Axe().run(page)
            assert not login.violations_count, login.generate_report()
            log_in(page, "boss")
            page.get_by_role("button", name="Pause mail").click()
            page.get_by_role("dialog").get_by_role("button", name="Pause").wait_for()
            # It moves while it appears, and is not opaque yet.
            page.wait_for_timeout(300)
            question = Axe().run(page)
            assert not question.violations_count, question.generate_report()


def test_other_web_sites_cannot_use_the_login(office: Office) -> None:
    with httpx.Client(base_url=office.url, headers={"Taskq-Page": "1"}, timeout=20) as browser:
        assert browser.post("page/session", json={"key": "boss"}).status_code == 200
        assert browser.get("page/view/overview").status_code == 200
        pause = {"url": "page/act/pause", "json": {"queue": "mail"}}
        # A form or a script of another port of this host: the cookie comes along.
        del browser.headers["Taskq-Page"]
        assert browser.post(**pause).status_code == 403
        assert browser.get("page/view/overview").status_code == 403
        origin = {"Origin": "http://127.0.0.1:1", "Taskq-Page": "1"}
        assert browser.post(**pause, headers=origin).status_code == 403
        asking = {**origin, "Access-Control-Request-Method": "POST"}
        assert browser.options("page/act/pause", headers=asking).status_code == 403
        # The cookie opens the page alone.
        assert browser.get("v1/cluster").status_code == 401

"""Three questions of a person on call, each answered within three clicks from the overview.

The full size has 100,000 tasks and a backlog from yesterday. Its views are saved as pictures in the
test's folder; choose that with `--basetemp`.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice, product
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import httpx
import pytest

import taskq
from tests.integration import warm
from tests.integration.gateway.page.looking import NARROW, WIDE, confirm, looking, settle
from tests.integration.gateway.page.scenes import call
from tests.integration.gateway.page.stage import ROOT
from tests.integration.gateway.rest_node import REST
from tests.later.__main__ import FLAGS, SOURCE
from tests.nodes import serving_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

FULL = 100_000
QUIET = ("mail", "media", "export", "search", "hooks", "sms", "audit", "stock")
STACK = """RangeError: {}.png is too large
    at resize (file:///srv/worker.js:12:11)
    at async work (file:///srv/worker.js:40:9)"""


class Scene(NamedTuple):
    size: int
    url: str
    metrics: str
    client: taskq.Client


@contextmanager
def deployed(url: str, release: str, *names: str) -> Iterator[None]:
    environment = {**os.environ, "TASKQ_URL": url, "PYTHONPATH": str(ROOT), "RELEASE": release}
    command = [sys.executable, "-P", "-m", "taskq.cli", "worker", "--executor=thread"]
    command += ["tests.integration.gateway.page.deployed:app", "--prefetch=0", "--log-level=error"]
    workers = [warm.Popen([*command, f"--name={name}"], env=environment) for name in names]
    try:
        with taskq.Client(url) as client:
            until(
                lambda: sum(one.release == release for one in client.workers()) == len(names),
                "they run",
            )
        yield
    finally:
        for worker in workers:
            worker.terminate()
            worker.wait()


def fill(client: taskq.Client, queue: str, count: int, **options: Any) -> None:
    client.submit_many([{"queue": queue, "name": f"shop.{queue}", **options}] * count)


def claim(rest: str, queue: str, error: str = "") -> None:
    """A script takes a task, and keeps it or fails."""
    with httpx.Client(base_url=f"http://{rest}/v1/", timeout=30) as http:
        (task,) = http.post(f"queues/{queue}/claims", json={"lease": 600}).json()["tasks"]
        if error:
            http.post(f"claims/{task['claim']}/fail", json={"error": error}).raise_for_status()


def a_day_ago(folder: Path) -> dict[str, str]:
    subprocess.run(["cc", *FLAGS, "-o", folder / "clock.so", SOURCE], check=True)
    days = int(os.environ.get("TEST_DAYS_AHEAD", "0")) - 1
    return {"TEST_DAYS_AHEAD": str(days), "LD_PRELOAD": str(folder / "clock.so")}


@pytest.fixture(scope="module", params=[1_000, pytest.param(FULL, marks=pytest.mark.thorough)])
def scene(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Scene]:
    size, folder = request.param, tmp_path_factory.mktemp("shop")
    earlier = a_day_ago(folder) if size == FULL else {}
    with serving_node(folder, REST, environment=earlier) as node, taskq.Client(node.url) as client:
        fill(client, "reports", size // 5, priority="low")
        for queue in QUIET:
            fill(client, queue, 1, name="shop.resize", max_retries=0)
            claim(node.addresses()["rest"], queue, STACK.format(queue))
    with serving_node(folder, REST) as node, taskq.Client(node.url) as client:
        rest, age = node.addresses()["rest"], 86_400 if earlier else 1
        until(
            lambda: behind(client) > age,  # also while nothing is written
            "it is today",
            within_secs=90,
        )
        fill(client, "reports", 5, priority="high")  # the next task is young
        fill(client, "thumbnails", size // 4 if earlier else 50)  # deeper, but not behind
        claim(rest, "reports")
        claim(rest, "thumbnails")
        with deployed(node.url, "42", "web-7f9c-a", "web-7f9c-b"):
            names = map(
                "".join, islice(product("bdklm", "aeiou", "nrst", "aeiou"), size // 250 + 40)
            )
            calls = [call(f"{name}@example.org") for name in names]
            client.submit_many(
                [{"queue": "billing", "name": "shop.invoice", **one} for one in calls]
            )
            until(lambda: client.stats().states["dead"] == len(calls) + len(QUIET), "all have died")
        with deployed(node.url, "41", "web-5d2e-a"):
            calls = [call(4700 + at, 900 if at < 6 else 40) for at in range(size // 200 + 10)]
            client.submit_many([{"queue": "orders", "name": "shop.order", **one} for one in calls])
            until(lambda: client.stats().suspended == len(calls), "all orders wait")
            fill(client, "newsletter", size - client.stats().totals["submitted"], delay=864_000)
            assert (sum(client.stats().states.values()), client.stats().queues) == (size, 13)
            yield Scene(size, f"http://{rest}/", node.addresses()["monitoring"], client)


def behind(client: taskq.Client) -> float:
    return next(one.oldest_ready or 0 for one in client.queues() if one.name == "reports")


@pytest.fixture(params=[WIDE, NARROW], ids=["1440", "390"])
def page(request: pytest.FixtureRequest, browser: Browser, scene: Scene) -> Iterator[Page]:
    with looking(browser, scene.url, viewport=request.param, timezone_id="Asia/Tokyo") as tab:
        settle(tab)
        yield tab


def look(scene: Scene, page: Page, path: Path) -> None:
    if scene.size == FULL:
        name = f"{path.name}-{page.evaluate('innerWidth')}.png"
        page.screenshot(path=path.with_name(name), full_page=True)
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_which_queue_is_behind_and_since_when(scene: Scene, page: Page, tmp_path: Path) -> None:
    look(scene, page, tmp_path / "overview")
    first = page.locator("tbody tr").first
    age = r"1 d.*since \d+ \w+.* GMT\+9" if scene.size == FULL else r"\d (s|min)\b"
    assert re.match(f"reports.*{age}", first.inner_text(), re.DOTALL)
    assert ("one queue needs attention" in page.inner_text("h1")) == (scene.size == FULL)
    names = page.locator("tbody th a").all_inner_texts()
    assert set(names[1:3]) == {"billing", "thumbnails"}
    first.get_by_role("link", name="reports").click()
    assert re.match(f"Behind.*{age}", page.locator(".figures div").first.inner_text(), re.DOTALL)
    look(scene, page, tmp_path / "queue")


def test_rest_and_prometheus_have_the_same_figure(scene: Scene) -> None:
    before = behind(scene.client)
    queues = {one["name"]: one for one in httpx.get(f"{scene.url}v1/queues").json()["queues"]}
    text = httpx.get(f"http://{scene.metrics}/metrics").text
    ages = dict(re.findall(r'tq_queue_oldest_ready_seconds{queue="(\w+)"} (.*)', text))
    assert (
        0
        < before
        <= queues["reports"]["oldest_ready"]
        <= float(ages["reports"])
        <= behind(scene.client)
    )
    assert queues["newsletter"]["oldest_ready"] == float(ages["newsletter"]) == 0


def test_what_the_last_deploy_broke_and_on_which_workers(
    scene: Scene, page: Page, tmp_path: Path
) -> None:
    page.get_by_role("link", name="All failures").click()
    page.get_by_role("heading", name="By queue").wait_for()
    look(scene, page, tmp_path / "failures")
    broken, old = page.locator(".rows li").all()
    assert re.match(r"RangeError: \w+.png is too large\nAt worker.js", old.inner_text())
    lines = r"no VAT rate for \w+@.*\nAt .*\n.*differ.*\n.*began \S+ GMT\+9"
    assert re.search(lines, broken.inner_text())
    assert "Release 42 · Workers web-7f9c-a, web-7f9c-b" in broken.inner_text()
    count = broken.locator(".pill").inner_text().split()[0]
    broken.locator(".pill").click()
    page.get_by_role("heading", name=re.compile(f"Matching tasks ?{count}")).wait_for()
    look(scene, page, tmp_path / "dead")
    page.get_by_role("link", name="shop.invoice").first.click()
    page.get_by_text(re.compile("Worker web-7f9c-[ab], release 42")).first.wait_for()
    look(scene, page, tmp_path / "task")


def test_which_orders_wait_for_approval(scene: Scene, page: Page, tmp_path: Path) -> None:
    waiting = list(scene.client.search(waits_for="signal:approved"))
    page.get_by_role("link", name="The signal “approved”").click()
    buttons = page.get_by_role("button", name="Send signal")
    buttons.first.wait_for()
    assert buttons.count() == page.locator("tbody tr").count() == len(waiting) >= 5
    look(scene, page, tmp_path / "waiting")
    buttons.first.click()
    page.get_by_role("dialog").get_by_label("Value").fill('"Ann"')
    look(scene, page, tmp_path / "approve")
    confirm(page, "Send")
    assert scene.client.result(waiting[0].id, timeout=30) == b'"approved by Ann"'
    page.get_by_role("link", name="Workflows").click()
    page.get_by_role("link", name="The end of a sleep").wait_for()
    look(scene, page, tmp_path / "workflows")


def test_long_arguments_can_be_read_whole(scene: Scene, page: Page) -> None:
    task = scene.client.submit("newsletter", delay=864_000, **call(["line"] * 20_000 + ["CULPRIT"]))
    page.goto(f"{scene.url}#/tasks/{task.id}")
    page.get_by_role("link", name="Show all").click()
    page.get_by_text("'line', 'CULPRIT']").wait_for()

"""What a person on call sees of a deploy under `taskq up`."""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from chaos.ports import free_port
from tests.integration.cli.deployed_site import DeployedSite
from tests.integration.cli.test_up_reload import THREADS, begin_newsletter, write
from tests.integration.gateway.page.looking import confirm, looking

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

# The name is long enough to be cut in a sentence.
GIFT_NAME = "shop.gift.tasks.wrap_and_send_a_present_to_a_loyal_customer"
GIFT = f"@app.task(name={GIFT_NAME!r})\ndef gift(): ..."
# A function in another queue than the default, which the worker then serves too.
WRAP = '@app.task(name="shop.wrap", queue="gifts")\ndef wrap(): ...'


@pytest.fixture
def site(tmp_path: Path) -> Iterator[DeployedSite]:
    site = DeployedSite(tmp_path)
    yield site
    site.close()


def delay_unknown_task(site: DeployedSite) -> None:
    """Returns another task as unknown, with the longest delay."""
    site.client.submit("gifts", b"", name=GIFT_NAME)
    worker = site.client.worker()
    (task,) = worker.claim(["gifts"])
    worker.release(task, delay=60, unknown_task=True)
    worker.deregister()


def test_a_failed_deploy_and_its_unknown_tasks_are_shown_until_a_deploy_succeeds(
    browser: Browser, site: DeployedSite
) -> None:
    write(site, "r1")
    write(site, "broken", f"import not_installed\n{GIFT}")
    write(site, "r2", f"{GIFT}\n{WRAP}")
    port = free_port()
    rest = {"TASKQ_API__ENABLE_REST": "true", "TASKQ_API__REST_PORT": str(port)}
    site.start("r1", "shop:app", THREADS, "--concurrency=2", **rest)
    begin_newsletter(site)
    site.run_reload_command("broken")
    site.client.submit("default", b"", name=GIFT_NAME)

    with looking(browser, f"http://127.0.0.1:{port}/") as page:
        headline = page.get_by_role("heading", level=1)
        headline.get_by_text("deploy failed").wait_for()
        page.get_by_text("No module named 'not_installed'").wait_for()
        queue_row = page.get_by_role("row").filter(has_text="No worker knows shop.gift")
        queue_row.get_by_role("link", name="1 unknown").click()
        page.get_by_role("row").filter(has_text="shop.gift").wait_for()

        page.get_by_role("link", name="Workers", exact=True).click()
        page.get_by_role("row").get_by_text("deploy failed").wait_for()
        # Its next attempt is a minute away, so only the deploy can clear the count in time.
        delay_unknown_task(site)
        site.run_reload_command("r2")
        page.get_by_text("unknown task").wait_for(state="detached")
        page.get_by_role("row").filter(has_text="shop.newsletter").get_by_text("retired").wait_for()
        page.get_by_text("A deploy failed.").wait_for(state="detached")
    (site.home / "go").touch()


def test_stopping_the_old_worker_after_a_failed_deploy_warns_and_leaves_no_calm_headline(
    browser: Browser, site: DeployedSite
) -> None:
    write(site, "r1")
    write(site, "broken", "import not_installed")
    port = free_port()
    rest = {"TASKQ_API__ENABLE_REST": "true", "TASKQ_API__REST_PORT": str(port)}
    site.start("r1", "shop:app", THREADS, **rest)
    site.run_reload_command("broken")

    with looking(browser, f"http://127.0.0.1:{port}/#/workers") as page:
        page.get_by_role("row", name="deploy failed").get_by_role("button", name="Stop").click()
        warning = page.get_by_role("dialog").inner_text()
        assert "its replacement will probably not start" in warning
        assert "No other worker serves default" in warning
        confirm(page, "Stop")
        page.get_by_role("link", name="Overview").click()
        page.get_by_role("heading", name="Idle, no workers").wait_for()

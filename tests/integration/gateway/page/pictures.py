"""Takes screenshots of the web UI, for reviewing a change.

    python -m tests.integration.gateway.page.pictures FOLDER [SCENE ...] [--dark]

Each scene of `scenes.py` gets its own node. Every view and dialog is saved in FOLDER at widths of
390 and 1,440 pixels, along with contact sheets. The scene `workflows` shows only workflows, and
`docs` creates the screenshots for the manual.
"""

import argparse
import tempfile
import time
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
from PIL import Image

import taskq
from tests.integration.gateway.page.looking import NARROW, WIDE, chromium, looking, settle
from tests.integration.gateway.page.orders import at_rest, at_work, dead_order, stuck_album
from tests.integration.gateway.page.scenes import SCENES, call, dead_workflows, failing
from tests.integration.gateway.page.stage import bad_day, held_back, staged, working
from tests.integration.gateway.page.tour import addresses, overflowing, tour
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.rest_run import Run

if TYPE_CHECKING:
    from playwright.sync_api import Browser

WORKFLOW_CLIP = {"x": 0, "y": 0, "width": 1_440, "height": 950}
SETTINGS = {"broker.max_batch_claim": 1_000}
# Width of a view -> views on a contact sheet, its columns, and the height that each one gets.
SHEETS = {390: (5, 5, 1_300), 1_440: (4, 2, 1_000)}


def workflows(url: str, size: int = 2_000) -> dict[str, str]:
    """Creates workflows of all kinds, and returns the address of each view by its name."""
    with at_work(url) as shop:
        ids = {
            "dead": dead_order(shop, 17),
            "waiting": at_rest(shop.order.submit(18), "signal"),
            "graph": stuck_album(shop, 3),
            "wide": stuck_album(shop, 40),
            "children": at_rest(shop.newsletter.submit(size), "sleep"),
            "steps": at_rest(shop.count.submit(size // 4), "signal"),
        }
    views = {name: f"#/tasks/{task_id}" for name, task_id in ids.items()} | dead_workflows(url)
    return views | {"page": f"{views['children']}?page=2", "queue": "#/queues/shop?state=scheduled"}


def importing(rest: httpx.Client) -> str:
    """The address of a task that is writing, in its second attempt."""
    run = Run(rest, queue="imports", name="shop.import_orders", args=["orders.csv"])
    now = time.strftime("%Y-%m-%dT%H:%M:%S.120Z", time.gmtime())
    run.write(lines=[f"{now} INFO shop.imports: reading orders.csv"])
    run.again()
    rows = [f"Rows {at + 1:,} to {at + 1_000:,} imported\n" for at in range(0, 8_000, 1_000)]
    said = "INFO shop.imports: reading orders.csv", "WARNING shop.imports: row 4,711 has no address"
    run.write(*rows, lines=[f"{now} {line}" for line in said], progress=8_000, progress_of=12_400)
    return f"#/tasks/{run.id}"


def shoot(browser: Browser, scene: str, folder: Path, scheme: str) -> None:
    with (
        tempfile.TemporaryDirectory() as data,
        rest_node(Path(data), SETTINGS) as (node, _),
        taskq.Client(broker := node.url) as client,
    ):
        views = (
            workflows(broker) if scene == "workflows" else addresses(client, SCENES[scene](client))
        )
        url = f"http://{node.addresses()['rest']}/"
        for viewport in (WIDE, NARROW):
            width = viewport["width"]
            paths = []
            options = {"viewport": viewport, "color_scheme": scheme, "reduced_motion": "reduce"}
            with looking(browser, url, **options) as page:
                for name in tour(page, url, views):
                    paths.append(folder / f"{scene}-{width}-{name}.png")
                    page.screenshot(path=paths[-1], full_page="-dialog-" not in name)
                    for misfit in overflowing(page):
                        print(f"{paths[-1]} does not fit: {misfit}")  # noqa: T201
            write_sheets(paths, width, folder / f"sheet-{scene}-{width}")


def write_sheets(paths: list[Path], width: int, stem: Path) -> None:
    count, columns, height = SHEETS[width]
    rest = iter(paths)
    for number, some in enumerate(iter(lambda: list(islice(rest, count)), []), 1):
        rows = -(-len(some) // columns)
        sheet = Image.new("RGB", (columns * (width + 10), rows * (height + 10)), "grey")
        for place, path in enumerate(some):
            with Image.open(path) as picture:
                corner = (place % columns * (width + 10), place // columns * (height + 10))
                sheet.paste(picture.crop((0, 0, width, min(height, picture.height))), corner)
        sheet.save(f"{stem}-{number}.png")


def for_docs(browser: Browser, folder: Path) -> None:
    """Three nodes and a worker on a bad day."""
    with (
        tempfile.TemporaryDirectory() as data,
        staged(Path(data)) as stage,
        working(stage.cluster, Path(data)),
        taskq.Client(stage.cluster.url) as client,
    ):
        url = stage.pages["n1"]
        bad_day(stage.cluster.url)
        held_back(url)
        with looking(browser, url) as page:
            for number in range(600):  # for the plots
                client.submit("orders", name="shop.confirm", **call(number))
                time.sleep(0.03 + number // 40 % 3 / 100)
            page.screenshot(path=folder / "page.png", full_page=True)
            page.goto(f"{url}#/limits")
            settle(page)
            page.screenshot(path=folder / "limits.png")
    with (
        tempfile.TemporaryDirectory() as data,
        rest_node(Path(data), SETTINGS) as (node, rest),
        taskq.Client(node.url) as client,
    ):
        views = addresses(client, failing(client))
        url = f"http://{node.addresses()['rest']}/"
        with looking(browser, url + views["task-dead"]) as page:
            page.get_by_text("Traceback", exact=True).click()
            page.screenshot(path=folder / "task.png")
            page.goto(f"{url}#/tasks?queue=payments&state=dead")
            for place in (0, 2):
                page.locator("tbody").get_by_role("checkbox").nth(place).check()
            page.screenshot(path=folder / "tasks.png")
            with at_work(node.url) as shop:
                page.goto(f"{url}#/tasks/{dead_order(shop, 17)}")
            page.get_by_role("heading", name="Graph").wait_for()
            page.screenshot(path=folder / "workflow.png", full_page=True, clip=WORKFLOW_CLIP)
            page.goto(url + importing(rest))
            page.get_by_role("group", name="Output").wait_for()
            page.screenshot(path=folder / "output.png")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("scenes", nargs="*", help=f"{', '.join(SCENES)}; workflows; or docs")
    parser.add_argument("--dark", action="store_true", help="use the dark colour scheme")
    given = parser.parse_args()
    if unknown := set(given.scenes) - {*SCENES, "workflows", "docs"}:
        parser.error(f"unknown scene: {', '.join(sorted(unknown))}")
    given.folder.mkdir(parents=True, exist_ok=True)
    with chromium() as browser:
        for scene in given.scenes or [*SCENES, "workflows"]:
            if scene == "docs":
                for_docs(browser, given.folder)
            else:
                shoot(browser, scene, given.folder, "dark" if given.dark else "light")


if __name__ == "__main__":
    main()

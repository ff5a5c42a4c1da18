"""pyright knows the result of each part, and finds a result that the next part does not take."""

import shutil
from pathlib import Path

import pytest

from tests.integration.pyright import diagnostics

RIGHT = """\
from typing import assert_type
import taskq
from taskq import Graph, chain, group
app = taskq.App()
class Image: ...
@app.task
async def fetch(url: str) -> Image: ...
@app.task
def thumb(image: Image, size: int = 64) -> bytes: ...
@app.task
async def album(pictures: list[bytes]) -> str: ...
@app.task
def address() -> str: ...
async def main() -> None:
    graph = app.graph(unique="a")
    image = graph.add(fetch.spec("a"))
    assert_type(image.value, Image)
    small = [graph.add(thumb.spec(image.value, size), after=image) for size in (64, 256)]
    assert_type(graph.submit(album.spec([one.value for one in small])).result(), str)
    assert_type(await (await graph.options(delay=1).submit_async(image)), Image)
    assert_type(graph.submit().result(), None)
    assert_type(chain(fetch.spec("a"), thumb).submit().result(), bytes)
    assert_type(chain(address, fetch, thumb.options(delay=1)), Graph[bytes])
    assert_type(chain(fetch.spec("a"), lambda one: thumb.spec(one, 1)), Graph[bytes])
    assert_type(chain(fetch.spec("a"), address.spec(), fetch), Graph[Image])
    assert_type(group(fetch.spec(url) for url in "ab"), Graph[list[Image]])
    assert_type(group(fetch.spec("a"), chain(address, fetch)), Graph[list[Image]])
    assert_type(chain(fetch.spec("a"), group(thumb, thumb), album).spec(), taskq.TaskSpec[str])
    assert_type(graph.add(group([address.spec()])).value, list[str])
    assert_type(taskq.gather("all", [chain(address, fetch).spec()]), list[Image])
    app.periodic(chain(address, fetch), every=60)
""".splitlines()
WRONG = [
    "album.spec(image.value)",
    'chain(fetch.spec("a"), album)',
    'chain(fetch.spec("a"), lambda one: fetch.spec(one))',
    'chain(group(fetch.spec("a")), album)',
    "graph.add(fetch)",
    "graph.options(dealy=1)",
]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("node") is None, reason="pyright needs Node.js")
def test_results_have_their_types(tmp_path: Path) -> None:
    lines = [*RIGHT, *(f"    {call}" for call in WRONG)]
    errors = {line: one["message"] for line, one in diagnostics(tmp_path, lines)}
    assert errors.keys() == set(WRONG), errors

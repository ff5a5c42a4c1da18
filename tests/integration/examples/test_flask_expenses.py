"""examples/flask_expenses, with Flask's own server."""

import json
import re
import uuid

import httpx
import pytest

from tests.integration.examples.conftest import Example
from tests.waiting import until


def report(web: httpx.Client, table: bytes) -> httpx.Response:
    place = "/reports/" + web.post("/reports?since=2026-03-01", content=table).json()["id"]
    until(lambda: web.get(place).status_code != 202)
    return web.get(place)


@pytest.mark.slow
def test_reports(example: Example) -> None:
    example.up()
    worker = example.start(example.command("taskq worker"))
    server = example.start(example.command("flask") + " --port 0")
    server.printed("Press CTRL+C")
    (address,) = re.findall(r"http://127\.0\.0\.1:\d+", server.log)
    (shown,) = re.findall(r'\{"currency.*', (example.folder / "README.md").read_text())
    with httpx.Client(base_url=address, timeout=30) as web:
        assert report(web, (example.folder / "spring.csv").read_bytes()).json() == json.loads(shown)
        invalid = report(web, b"2026-03-02,meals,much")
        assert invalid.status_code == 422
        assert "line 1 is not" in invalid.json()["error"]
        assert web.post("/reports?since=May").status_code == 400
        assert web.get(f"/reports/{uuid.uuid4()}").status_code == 404
    worker.stop()

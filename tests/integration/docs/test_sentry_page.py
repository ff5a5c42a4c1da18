"""The section on Sentry in docs/guides/howto/logging.md, with its SDK and a server for events."""

import gzip
import json
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.waiting import until


@pytest.mark.slow
def test_sentry_hears_of_the_failure_once(reader: Callable[..., Reader]) -> None:
    events: list[dict[str, Any]] = []

    class Envelopes(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            events.extend(one for one in map(json.loads, body.splitlines()) if "level" in one)
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Envelopes) as server, Broker() as broker:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            dsn = f"http://key@127.0.0.1:{server.server_port}/1"
            somebody = reader(PATH=beside(), TASKQ_URL=broker.url, SENTRY_DSN=dsn)
            page = (DOCS / "guides/howto/logging.md").read_text("utf-8")
            somebody.follow(page.partition("## Sentry")[2])
            until(lambda: events, "an event")
            somebody.terminal.interrupt()
            somebody.terminal.ended()
        finally:
            server.shutdown()
    (event,) = events
    assert event["exception"]["values"][-1]["value"] == "the card has expired"
    assert (event["tags"]["tenant"], event["tags"]["taskq.task"]) == ("north", "payments.charge")

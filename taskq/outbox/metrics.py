"""Serves Prometheus metrics about relays, which send the rows of outbox tables to the cluster."""

import json
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from taskq.outbox.relay import Relay

# The type and the help text of each metric, by its name without the prefix "taskq_outbox_".
_METRICS = {
    "up": ("gauge", "1 if the relay can read its table."),
    "rows": ("gauge", "Rows in the table."),
    "oldest_seconds": ("gauge", "Age of the first row."),
    "sent_total": ("counter", "Rows that this relay has sent and deleted."),
}


def page(relays: Sequence[Relay]) -> str:
    """Returns the relays' metrics in the Prometheus text format."""
    samples: dict[str, list[tuple[str, float]]] = {name: [] for name in _METRICS}
    for relay in relays:
        label = f"database={json.dumps(relay.name, ensure_ascii=False)}"
        # The census counts the rows in each state. It is empty while the table cannot be read.
        census = relay.census
        samples["up"].append((label, 1 if census else 0))
        samples["sent_total"].append((label, relay.sent_count))
        for state, (count, age) in census.items():
            labels = f'{label},state="{state.name.lower()}"'
            samples["rows"].append((labels, count))
            samples["oldest_seconds"].append((labels, age))
    lines = []
    for short_name, (kind, help_text) in _METRICS.items():
        name = f"taskq_outbox_{short_name}"
        lines += [f"# HELP {name} {help_text}", f"# TYPE {name} {kind}"]
        lines += [f"{name}{{{labels}}} {value}" for labels, value in samples[short_name]]
    return "\n".join(lines) + "\n"


@contextmanager
def served(
    relays: Sequence[Relay], host: str, port: int, *, reuse_port: bool = False
) -> Iterator[int]:
    """Serves the metrics over HTTP, at every path, while the `with` block runs.

    Yields the port. With `reuse_port`, another process may listen on the same port. Raises OSError
    if the address cannot be bound.
    """

    class Server(ThreadingHTTPServer):
        allow_reuse_port = reuse_port

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            body = page(relays).encode()
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object, **__: object) -> None:
            """Suppresses the default logging of each request."""

    with Server((host, port), Handler) as server:
        threading.Thread(target=server.serve_forever, name="taskq-metrics", daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()

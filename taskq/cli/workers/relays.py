"""Sets up and runs the outbox relays of `taskq worker` and `taskq outbox relay`."""

import logging
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

import click

from taskq.cli.command import DURATION, Failure
from taskq.worker import supervision

if TYPE_CHECKING:
    from taskq.outbox import Relay

DATABASE_VARIABLE = "TASKQ_OUTBOX"


class _Databases(click.types.StringParamType):
    """A click parameter type for database URLs."""

    def split_envvar_value(self, rv: str) -> Sequence[str]:
        """Splits at whitespace, but only before a URL scheme, because a path may contain spaces."""
        return [url for url in re.split(r"\s+(?=[\w+]+:)", rv.strip()) if url]


DATABASES = _Databases()


def max_age_option[Function: Callable[..., Any]](name: str) -> Callable[[Function], Function]:
    """Returns a click option called `name` that sets a relay's `max_age`."""
    text = (
        "Mark submits older than this as refused, unless the cluster already has them. By default,"
        " this applies only to submits that are over a day old and may already have run."
    )
    return click.option(name, type=DURATION, help=text)


def metrics_option[Function: Callable[..., Any]](name: str) -> Callable[[Function], Function]:
    """Returns a click option called `name` that sets the address of the metrics server."""
    text = "Serve the outbox's metrics for Prometheus here. Default host: 127.0.0.1."
    return click.option(name, metavar="[HOST:]PORT", help=text)


def make_relays(databases: Sequence[str], url: str | None, **options: Any) -> list[Relay]:
    """Returns a relay for each distinct database.

    Options that are None keep their defaults. Raises click.UsageError for an invalid URL or option.
    """
    if not databases:
        return []
    from taskq.outbox import Relay

    explicit_options = {name: value for name, value in options.items() if value is not None}
    try:
        return [Relay(database, url, **explicit_options) for database in dict.fromkeys(databases)]
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


@contextmanager
def running(relays: Sequence[Relay], metrics: str | None) -> Iterator[None]:
    """Runs each relay in a thread during the `with` block. `metrics` is an optional address."""
    with ExitStack() as stack:
        if metrics is not None:
            stack.enter_context(_serving_metrics(relays, metrics))
        for relay in relays:
            stack.enter_context(relay)
        try:
            yield
        finally:
            # Ask all relays to stop now, before the stack waits for their threads one by one.
            for relay in relays:
                relay.stop()


@contextmanager
def _serving_metrics(relays: Sequence[Relay], address: str) -> Iterator[None]:
    """Serves the relays' metrics during the `with` block.

    When `taskq up` reloads the code, it starts a new worker while the old worker is still running.
    Both listen on the same port until the old worker retires and closes its server.
    """
    from taskq.outbox.metrics import served

    host, _, port = address.rpartition(":")
    if not relays or not port.isdecimal() or int(port) > 65_535:
        raise click.UsageError("The metrics need an outbox, and a PORT or HOST:PORT.")
    host = host or "127.0.0.1"
    with ExitStack() as stack:
        serving = served(relays, host, int(port), reuse_port=supervision.is_reloadable())
        try:
            bound_port = stack.enter_context(serving)
        except OSError as error:
            raise Failure(f"Cannot serve the metrics at {address}: {error.strerror}.") from None
        logging.getLogger("taskq.outbox").info("Metrics: http://%s:%d/metrics", host, bound_port)
        supervision.note_shared_port(bound_port)
        # Close the server in a thread, because closing blocks until the server's next poll.
        supervision.call_at_retirement(lambda: threading.Thread(target=stack.close).start())
        yield

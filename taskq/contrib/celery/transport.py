"""kombu's transport for `taskq://` and `taskqs://`.

The client follows the leader by itself, so kombu sees no lost connection when a node dies, and
Celery's worker neither restarts its consumer nor gives back what it holds.
"""

from __future__ import annotations

import atexit
import sys
import time
from importlib.metadata import version
from typing import Any
from weakref import WeakSet

from kombu.transport import virtual

from taskq.client.address import PORT_DEFAULT
from taskq.contrib.celery.channel import CLOSE_SECONDS, Channel
from taskq.contrib.celery.leases import CLAIM_SIZE
from taskq.contrib.celery.location import (
    OUTAGES,
    joined,
    locate,
    masked,
    split_key,
    wait_for,
    with_key,
)
from taskq.contrib.celery.options import read_options
from taskq.contrib.celery.session import Session
from taskq.errors import RequestRefused

_SCHEMES = ("taskq://", "taskqs://")

_open: WeakSet[Transport] = WeakSet()


class Transport(virtual.Transport):
    """See the module. `client` is kombu's `Connection`."""

    Channel = Channel
    can_parse_url = True
    default_port = PORT_DEFAULT
    driver_type = driver_name = "taskq"
    connection_errors = (*virtual.Transport.connection_errors, *OUTAGES)
    channel_errors = (*virtual.Transport.channel_errors, RequestRefused)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        _normalise(client)
        given = client.transport_options
        url = with_key(client.hostname, client.password)
        location = locate(url, given.get("global_keyprefix", ""))
        if client.ssl and not url.startswith("taskqs://"):
            raise ValueError("broker_use_ssl: write taskqs:// in the url, and ?ca_file=FILE")
        options = read_options({**given, **location.options})
        self.session = Session(location, options, self.state.exchanges)
        self._hub: Any = None
        self._turn = 0
        _allow_mingle_and_gossip()

    def driver_version(self) -> str:
        return version("taskq-cluster")

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        url = with_key(self.client.hostname, self.client.password)
        return url if include_password else masked(url)

    def verify_connection(self, connection: Any) -> bool:
        return not self.session.is_inherited

    def establish_connection(self) -> Any:
        if self.session.is_inherited:  # a web server has forked after it used the connection
            self.channels.clear()
            self.session = Session(
                self.session.location, self.session.options, self.state.exchanges
            )
        wait_for(self.session.location.client.ping(timeout=self.client.connect_timeout or None))
        _open.add(self)
        return self

    def close_connection(self, connection: Any) -> None:
        _open.discard(self)
        self.unregister_from_event_loop(connection, self._hub)
        super().close_connection(connection)
        self.session.close(CLOSE_SECONDS)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Delivers one message of a stream, or those of one claim. Raises TimeoutError."""
        deadline = None if timeout is None else time.monotonic() + timeout
        self.session.alarm()
        while not self._deliver_some(CLAIM_SIZE):
            rest = None if deadline is None else deadline - time.monotonic()
            if rest is not None and rest <= 0:
                raise TimeoutError
            self.session.sleep(rest)
        if self._hub is not None:
            self.session.wake()  # the sleep may have taken what was meant for the hub

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self.session.alarm(), self._on_alarm)
        self.session.wake()

    def unregister_from_event_loop(self, connection: Any, loop: Any) -> None:
        hub, self._hub = self._hub, None
        if hub is not None and not self.session.is_inherited:
            hub.remove(self.session.alarm())

    def _on_alarm(self) -> None:
        """One message in a round of the hub: a solo worker runs it here, and must hear signals."""
        self.session.sleep(0)
        more = True  # also if a consumer raises
        try:
            more = self._deliver_some(1)
        finally:
            if more:
                self.session.wake()

    def _deliver_some(self, count_max: int) -> bool:
        """Channels, and their streams and queues, take turns."""
        channels = list(self.channels)
        for _ in range(2 * len(channels)):
            self._turn += 1
            channel = channels[self._turn // 2 % len(channels)]
            if channel.deliver_heard() if self._turn % 2 else channel.deliver(count_max):
                return True
        return False


def _normalise(connection: Any) -> None:
    """Makes `hostname` one URL with all nodes, and moves the key to `password`. Celery shows every
    other field to Flower and `inspect stats`."""
    url = connection.hostname or "127.0.0.1"
    if "://" not in url:  # given in parts, or taken apart by kombu's failover
        scheme = "taskqs" if connection.transport_cls == "taskqs" else "taskq"
        host = f"[{url}]" if ":" in url else url
        path = (connection.virtual_host or "").strip("/")
        url = f"{scheme}://{host}:{connection.port or PORT_DEFAULT}/{path}"
    if connection.alt and all(one.startswith(_SCHEMES) for one in connection.alt if one):
        url = joined([url, *connection.alt])
        connection.alt, connection.cycle = [], None
    connection.hostname, key = split_key(url)
    connection.password = key or connection.password or connection.userid
    connection.userid = None


def _allow_mingle_and_gossip() -> None:
    """Celery has a list of the transports with fan-out. Without mingle a new worker would not
    learn which tasks are revoked."""
    consumer = sys.modules.get("celery.worker.consumer")
    for name in ("Mingle", "Gossip"):
        if (step := getattr(consumer, name, None)) is not None:
            step.compatible_transports = {*step.compatible_transports, Transport.driver_type}


@atexit.register
def _close_all() -> None:
    """Acknowledgements and events are sent in the background, and a program may just end."""
    for transport in list(_open):
        transport.close_connection(transport)

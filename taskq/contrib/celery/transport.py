"""The kombu transport through which Celery uses `taskq://` and `taskqs://` brokers.

When a node fails, the taskq client finds the cluster's new leader by itself. kombu never sees a
lost connection, so a Celery worker keeps its consumer and its unacknowledged messages.
"""

import atexit
import time
from importlib.metadata import version
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from kombu.transport import virtual

from taskq.client.network.address import PORT_DEFAULT
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import Ping
from taskq.contrib.celery import internals
from taskq.contrib.celery.channel import CLOSE_SECONDS, Channel
from taskq.contrib.celery.location import (
    OUTAGES,
    SCHEMES,
    Location,
    joined,
    locate,
    masked,
    outlast_outage,
    read_options,
    request_timeout,
    split_key,
    wait_for,
    with_key,
)
from taskq.contrib.celery.session import Session
from taskq.errors import ErrorCode, RequestRefused, Unavailable
from taskq.primitives.tracebacks import hides_variables

if TYPE_CHECKING:
    from kombu import Connection
    from kombu.asynchronous import Hub

# The pause between two pings while the cluster has no leader.
_LEADER_PAUSE_SECONDS = 0.1

# The connected transports, which are closed when the process exits.
_open: WeakSet[Transport] = WeakSet()


class Transport(virtual.Transport):
    """Implements one kombu connection. It creates the channels and delivers their messages.

    `client` is kombu's `Connection` object.
    """

    Channel = Channel
    can_parse_url = True
    default_port = PORT_DEFAULT
    driver_type = "taskq"
    driver_name = "taskq"
    connection_errors = (*virtual.Transport.connection_errors, *OUTAGES)
    channel_errors = (*virtual.Transport.channel_errors, RequestRefused)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )

    @hides_variables
    def __init__(self, client: Connection, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        _normalise(client)
        settings = client.transport_options
        url = with_key(client.hostname, client.password)
        location = locate(url, settings.get("global_keyprefix", ""))
        if client.ssl and not url.startswith("taskqs://"):
            raise ValueError("broker_use_ssl: use a taskqs:// URL with ?ca_file=FILE instead")
        options = read_options({**settings, **location.options})
        self.session = Session(location, options, client.connect_timeout)
        self._hub: Hub | None = None  # kombu's event loop, if the transport is registered with one
        self._turn = 0  # the position in the round-robin order of `_deliver_one`
        self._is_closed = False
        if internals.is_service():
            # `check` ran at import time, but Celery's worker modules may have been loaded since.
            internals.check()
        if internals.is_worker():
            internals.requeue_timeouts_in_outages()
        internals.allow_mingle_and_gossip(self.driver_type)

    def driver_version(self) -> str:
        return version("taskq-cluster")

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        url = with_key(self.client.hostname, self.client.password)
        return url if include_password else masked(url)

    def verify_connection(self, connection: Transport) -> bool:
        return not self.session.is_inherited

    def establish_connection(self) -> Transport:
        # Start a new session if the old one was closed, or was inherited through a fork.
        if self.session.is_inherited or self._is_closed:
            self.channels.clear()
            location = self.session.location
            options = self.session.options
            self.session = Session(location, options, self.client.connect_timeout)
            self._is_closed = False
        seconds = self.session.connect_seconds
        if internals.is_connection_of_app(self.client):
            # A running task is connecting in order to send a message, or to send it again after a
            # timeout. Giving up would lose that message.
            outlast_outage(lambda: self._connect(request_timeout(seconds)))
        else:
            self._connect(seconds)
        _open.add(self)
        return self

    def _connect(self, seconds: float) -> None:
        wait_for(_reach_leader(self.session.location, seconds), seconds)

    def close_connection(self, connection: Transport) -> None:
        _open.discard(self)
        self.unregister_from_event_loop(connection, self._hub)
        super().close_connection(connection)
        self._is_closed = True
        self.session.close(min(CLOSE_SECONDS, self.session.seconds()))

    def drain_events(self, connection: Transport, timeout: float | None = None) -> None:
        """Waits for one message and delivers it. Raises `TimeoutError` if none arrives in time.

        Returning after each message lets a worker react to a shutdown signal before the next one.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        self.session.alarm()  # creates the wake-up socket before the first check for messages
        try:
            while not self._deliver_one():
                remaining = None
                if deadline is not None:
                    # If a channel has just asked the cluster for a message, allow time for the
                    # reply, even beyond the deadline.
                    extensions = (channel.answer_due_at for channel in self.channels)
                    remaining = max([deadline, *extensions]) - time.monotonic()
                    if remaining <= 0:
                        raise TimeoutError
                self.session.sleep(remaining)
        finally:
            # Withdraw the requests for messages, unless kombu's event loop will deliver them.
            if self._hub is None:
                for channel in list(self.channels):
                    channel.stop_waiting()
        if self._hub is not None:
            self.session.wake()  # `sleep` may have consumed a wake-up meant for the event loop

    def register_with_event_loop(self, connection: Transport, loop: Hub) -> None:
        self._hub = loop
        loop.add_reader(self.session.alarm(), self._on_alarm)
        self.session.wake()

    def unregister_from_event_loop(self, connection: Transport, loop: Hub) -> None:
        hub = self._hub
        self._hub = None
        if hub is not None and not self.session.is_inherited:
            hub.remove(self.session.alarm())

    def _on_alarm(self) -> None:
        """Delivers one message when kombu's event loop finds the wake-up socket readable.

        With Celery's `solo` pool, the task runs inside this call. Returning after each message lets
        the worker react to shutdown signals.
        """
        self.session.sleep(0)  # empties the socket
        may_have_more = True  # stays True if a consumer raises an exception
        try:
            may_have_more = self._deliver_one()
        finally:
            if may_have_more:
                self.session.wake()

    def _deliver_one(self) -> bool:
        """Delivers one message. Returns False if no channel has a message.

        Channels are served in round-robin order. Each channel gets one turn for its queues, and one
        for its other messages, such as events and remote control commands.
        """
        channels = list(self.channels)
        for _ in range(2 * len(channels)):
            self._turn += 1
            channel_number = self._turn // 2  # each channel has two turns in a row
            channel = channels[channel_number % len(channels)]
            is_turn_of_queues = self._turn % 2 == 0
            delivered = channel.deliver() if is_turn_of_queues else channel.deliver_unleased()
            if delivered:
                return True
        return False


def _normalise(connection: Connection) -> None:
    """Rewrites a kombu connection so that `hostname` is a single URL that lists all nodes.

    The API key is moved to `password`, because Celery reveals every other field to Flower and to
    `celery inspect stats`.
    """
    url = connection.hostname or "127.0.0.1"
    if "://" not in url:  # the program passed separate fields, or kombu's failover split the URL
        scheme = "taskqs" if connection.transport_cls == "taskqs" else "taskq"
        host = f"[{url}]" if ":" in url else url
        path = (connection.virtual_host or "").strip("/")
        url = f"{scheme}://{host}:{connection.port or PORT_DEFAULT}/{path}"
    alternates = [alternate for alternate in connection.alt or () if alternate]
    if connection.alt and all(alternate.startswith(SCHEMES) for alternate in alternates):
        url = joined([url, *connection.alt])
        # Disable kombu's failover, because the taskq client does that itself.
        connection.alt = []
        connection.cycle = None
    connection.hostname, key = split_key(url)
    # In a URL such as "taskq://KEY@host", kombu reads the API key as the user name.
    connection.password = key or connection.password or connection.userid
    connection.userid = None


async def _reach_leader(location: Location, seconds: float) -> None:
    """Waits up to `seconds` until the cluster has a leader.

    Otherwise raises `Unavailable`, which kombu retries like a failed connection.
    """
    deadline = time.monotonic() + seconds
    while not (await location.client.send(Ping(), seconds)).leader:
        await real_sleep_async(_LEADER_PAUSE_SECONDS)
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            raise Unavailable(ErrorCode.NO_LEADER, "the cluster has no leader")


@atexit.register
def _close_all() -> None:
    """Closes all connections at exit, so that pending acknowledgements and events are sent."""
    for transport in list(_open):
        transport.close_connection(transport)

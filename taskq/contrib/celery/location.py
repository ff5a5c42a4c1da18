"""Parses the URL and the options of the Celery transport and result backend.

    taskq://:KEY@host1:6379,host2:6379/PREFIX?lease=30&priorities=redis

This is an ordinary taskq URL with two optional additions. `PREFIX` is put before the names of all
queues and maps (the cluster's key-value tables). The query holds transport options, which may also
be set in `broker_transport_options`.

The colon before the API key is optional. It makes the key look like a password, which Celery hides
in its reports.
"""

import logging
import re
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from celery import current_task

from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.features.maps import AsyncMap
from taskq.client.network.address import parse_url
from taskq.client.network.tls import TlsFiles
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.real_sleep import real_sleep
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import ConnectionFailed, OutcomeUnknown, Unavailable
from taskq.limits import (
    DURATION_MS_MAX,
    LEASE_MS_DEFAULT,
    NAME_PATTERN,
    PRIORITY_MAX,
    QUEUE_NAME_PATTERN,
)
from taskq.primitives.tracebacks import hides_variables

# Errors which mean that the cluster is unreachable or has no leader. The request may be valid.
OUTAGES = (ConnectionFailed, OutcomeUnknown, Unavailable)
# How long a worker retries a request. The cluster detects duplicate requests for slightly longer
# than this, so a retry never takes effect twice.
WORKER_TIMEOUT_SECONDS = 500.0
# The pause between two such requests, in case they fail at once.
_OUTAGE_PAUSE_SECONDS = 1.0

_log = logging.getLogger("taskq.celery")

SCHEMES = ("taskq://", "taskqs://")

_OPTIONS = ("lease", "priorities", "unroutable")
_is_name = re.compile(QUEUE_NAME_PATTERN).fullmatch


# The cluster accepts heartbeat intervals of up to an hour, and a lease lasts two intervals.
_LEASE_SECONDS_MAX = 7_200
_REDIS_PRIORITY_MAX = 9
# These options show that a program was written for Redis, where priority 0 comes first.
_REDIS_OPTIONS = ("priority_steps", "queue_order_strategy", "sep")


@dataclass(frozen=True)
class Location:
    """A parsed URL, which identifies a cluster and the names that Celery uses in it."""

    url: str = field(repr=False)  # for the taskq client; it may contain an API key
    prefix: str  # put before the names of all queues and maps
    options: dict[str, str]  # the transport options from the URL's query

    @property
    def client(self) -> AsyncClient:
        """The client for this URL. All connections and backends of a process share it."""
        return _client(self.url)

    def call(self, command: Any, seconds: float, **options: Any) -> Any:
        """Sends one command, and waits up to `seconds` for its reply.

        Unlike an async request, this usually needs no switch to the event loop's thread.
        `options` are passed to the client's `Channel.request`.
        """
        return self.client.channel.request(command, seconds, **options)

    def name(self, text: str) -> str:
        """Returns the cluster's name for one of Celery's queues or maps.

        An invalid name is cleaned up and shortened, and gets a hash that keeps it unique.
        """
        name = self.prefix + text
        if _is_name(name):
            return name
        # A name may have 200 characters. Cutting it to 180 leaves space for the hash.
        readable = re.sub(r"[^A-Za-z0-9._:-]", "_", name)[:180]
        return f"{readable}:{sha256(name.encode()).hexdigest()[:16]}"

    def map(self, text: str) -> AsyncMap:
        """Returns the map "celery.<text>", with the prefix applied."""
        return self.client.maps[self.name(f"celery.{text}")]


@hides_variables
def locate(url: str, global_keyprefix: str = "") -> Location:
    """Parses a URL, or several URLs separated by `;`. Raises `ValueError` if they are invalid."""
    bare, key = split_key(joined(url.split(";")))
    scheme, hosts, path, query = _parts(bare)
    if path and not re.fullmatch(NAME_PATTERN, path):
        raise ValueError("url: the prefix must be 1 to 64 characters from A-Z a-z 0-9 . _ -")
    options = {}
    tls_parameters = []
    for part in filter(None, query.split("&")):
        name, _, value = part.partition("=")
        if name in _OPTIONS:
            options[name] = value
        elif name in TlsFiles._fields:
            tls_parameters.append(part)
        else:
            allowed = ", ".join((*_OPTIONS, *TlsFiles._fields))
            raise ValueError(f"url: a query parameter must be one of {allowed}")
    credential = f"{quote(key, safe='')}@" if key else ""
    hosts = hosts or "127.0.0.1"
    tls_query = "&".join(tls_parameters)
    client_url = f"{scheme}://{credential}{hosts}?{tls_query}".removesuffix("?")
    parse_url(client_url)  # only validates
    # Redis URLs usually end with "/0", so that path is not treated as a prefix.
    prefix = "" if path in ("", "0") else f"{path}."
    return Location(client_url, prefix + global_keyprefix, options)


def joined(urls: list[str]) -> str:
    """Merges URLs into one that lists all their hosts. The other parts come from the first URL."""
    bare, key = split_key(urls[0].strip())
    scheme, _, path, query = _parts(bare)
    bare_urls = [split_key(url.strip())[0] for url in urls if url]
    hosts = dict.fromkeys(_parts(url).hosts for url in bare_urls)  # removes duplicates, in order
    url = f"{scheme}://{','.join(hosts)}/{path}".removesuffix("/")
    return with_key(f"{url}?{query}" if query else url, key)


def split_key(url: str) -> tuple[str, str]:
    """Returns the URL without its credentials, and the API key. A user name is ignored."""
    scheme, _, rest = url.partition("://")
    credential, _, rest = rest.rpartition("@")
    key = credential.split(":", maxsplit=1)[-1]
    return f"{scheme}://{rest}", unquote(key)


def with_key(url: str, key: str | None) -> str:
    """Inserts an API key into a URL that has no credentials."""
    return url.replace("://", f"://:{quote(key, safe='*')}@", 1) if key else url


def masked(url: str) -> str:
    """Returns the URL with each API key replaced by `**`."""
    parts = map(split_key, filter(None, url.split(";")))
    return ";".join(with_key(bare, "**") if key else bare for bare, key in parts)


def wait_for[Reply](
    coroutine: Coroutine[Any, Any, Reply], seconds: float = TIMEOUT_SECONDS
) -> Reply:
    """Runs a coroutine on the client's event loop, and returns its result.

    Pass the timeout of the coroutine's requests as `seconds`. It limits the wait if the event loop
    has stalled.
    """
    return loop_thread().run(coroutine, StallTimeout(seconds, is_deadline=False))


def request_timeout(seconds: float = TIMEOUT_SECONDS) -> float:
    """Returns `seconds`, or a much longer timeout if the caller is a task in a worker.

    A task that gave up during an outage would lose its result or the rest of its chain.
    """
    return WORKER_TIMEOUT_SECONDS if _is_in_task() else seconds


def outlast_outage[Reply](attempt: Callable[[], Reply]) -> Reply:
    """Returns the result of `attempt()`. A task in a worker repeats it until an outage has ended.

    The attempt must be safe to repeat. The task's time limits interrupt the wait.
    """
    while True:
        try:
            return attempt()
        except OUTAGES as error:
            if not _is_in_task():
                raise
            _log.warning("Task %s keeps waiting for the cluster: %s", current_task.name, error)
        real_sleep(_OUTAGE_PAUSE_SECONDS)


def _is_in_task() -> bool:
    """Returns whether the caller is a task that a worker runs."""
    try:
        return bool(current_task) and not current_task.request.called_directly
    except SystemError:
        # `current_task` uses greenlet, which has already shut down when uWSGI stops a worker.
        return False


class _UrlParts(NamedTuple):
    scheme: str
    hosts: str
    path: str
    query: str


def _parts(bare: str) -> _UrlParts:
    """Splits a URL that has no credentials."""
    scheme, _, rest = bare.partition("://")
    rest, _, query = rest.partition("?")
    hosts, _, path = rest.partition("/")
    return _UrlParts(scheme, hosts, path.strip("/"), query)


@cache
@hides_variables
def _client(url: str) -> AsyncClient:
    return AsyncClient(url, name="celery")


class Options(NamedTuple):
    """The validated options of the transport. None means that an option is not set."""

    # The seconds after which the messages of an unresponsive consumer go to other consumers.
    lease: float
    # "amqp" if greater numbers come first, or "redis" if 0 comes first.
    priorities: str
    # The order in which queues are served: "round_robin", "priority" (as listed) or "sorted".
    queue_order: str
    # How to report a task that reaches no queue: "error" or "warn".
    unroutable: str | None
    # The timeout for connecting.
    connect_seconds: float | None
    # The timeout for a reply on an open connection.
    answer_seconds: float | None

    def priority_of(self, number: int | str | None) -> int:
        """Converts the priority of a kombu message to a taskq priority."""
        priority = max(0, int(number or 0))
        if self.priorities == "redis":
            return max(0, _REDIS_PRIORITY_MAX - priority)
        return min(priority, PRIORITY_MAX)


def read_options(settings: Mapping[str, Any]) -> Options:
    """Validates the transport's options, ignoring those that belong to other transports.

    Raises `ValueError` with the name of an invalid option.
    """
    lease = settings.get("lease", LEASE_MS_DEFAULT / 1000)
    try:
        seconds = float(str(lease).removesuffix("s"))
    except ValueError:
        seconds = 0  # rejected by the range check below
    if not 1 <= seconds <= _LEASE_SECONDS_MAX:
        raise ValueError(f"lease: must be 1 to {_LEASE_SECONDS_MAX} seconds, not {lease!r}")
    default_priorities = "redis" if any(name in settings for name in _REDIS_OPTIONS) else "amqp"
    priorities = settings.get("priorities", default_priorities)
    if priorities not in ("amqp", "redis"):
        raise ValueError(
            f"priorities: must be amqp (9 before 0) or redis (0 first), not {priorities!r}"
        )
    unroutable = settings.get("unroutable")
    if unroutable not in (None, "error", "warn"):
        raise ValueError(f"unroutable: must be error or warn, not {unroutable!r}")
    return Options(
        lease=seconds,
        priorities=priorities,
        queue_order=settings.get("queue_order_strategy", "round_robin"),
        unroutable=unroutable,
        connect_seconds=shortest(settings, "socket_connect_timeout"),
        answer_seconds=shortest(settings, "socket_timeout", "read_timeout", "write_timeout"),
    )


def shortest(settings: Mapping[str, Any], *names: str) -> float | None:
    """Returns the shortest of the named timeouts in seconds, or None if none is set.

    A value of None or 0 counts as not set. Raises `ValueError` for an invalid value.
    """
    timeouts = []
    for name in names:
        try:
            seconds = float(settings.get(name) or 0)
        except TypeError, ValueError:
            seconds = -1  # rejected by the check below
        if not seconds >= 0:  # `seconds < 0` would let NaN through
            raise ValueError(f"{name}: must be a number of seconds, not {settings[name]!r}")
        timeouts.append(min(seconds, DURATION_MS_MAX / 1000))
    return min(filter(None, timeouts), default=None)

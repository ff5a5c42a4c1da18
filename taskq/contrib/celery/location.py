"""What Celery's settings mean: the cluster, the names of queues and maps in it, and the options.

    taskq://:KEY@host1:6379,host2:6379/PREFIX?lease=30&priorities=redis

It is the URL of every client, with an optional prefix and options. The colon before the key is
optional, too; Celery hides a key in its reports only if it looks like a password. The options of
the transport may also stand in `broker_transport_options`.
"""

from __future__ import annotations

import re
from collections.abc import Coroutine, Mapping
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, unquote

from celery import current_task

from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.features.maps import AsyncMap
from taskq.client.network.address import parse_url
from taskq.client.network.tls import TlsFiles
from taskq.client.runtime.loop_thread import loop_thread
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

Reply = TypeVar("Reply")

# Errors that say nothing about the request: the cluster cannot be reached, or has no leader.
OUTAGES = (ConnectionFailed, OutcomeUnknown, Unavailable)
# How long a worker waits for the cluster: nearly as long as repeats are recognised.
WORKER_TIMEOUT_SECONDS = 500.0

SCHEMES = ("taskq://", "taskqs://")

_OPTIONS = ("lease", "priorities", "unroutable")
_is_name = re.compile(QUEUE_NAME_PATTERN).fullmatch


# A worker's heartbeat interval is half of it, and may be an hour at most.
_LEASE_SECONDS_MAX = 7_200
_REDIS_PRIORITY_MAX = 9
# A program that has one of these options was written for the priorities of Redis.
_OF_REDIS = ("priority_steps", "queue_order_strategy", "sep")


@dataclass(frozen=True)
class Location:
    """`url` is that of a client. `prefix` goes before the names of all queues and maps."""

    url: str = field(repr=False)
    prefix: str
    options: dict[str, str]

    @property
    def client(self) -> AsyncClient:
        """All of kombu's connections and all backends of a process share it."""
        return _client(self.url)

    def call(self, command: Any, seconds: float, **how: Any) -> Any:
        """Sends one command and waits for its reply. That costs less than `wait_for`, because the
        caller's thread usually does it alone. `how`: see `Channel.request`."""
        return self.client.channel.request(command, seconds, **how)

    def name(self, text: str) -> str:
        """The name in the cluster of one of Celery's queues or maps."""
        name = self.prefix + text
        if _is_name(name):
            return name
        readable = re.sub(r"[^A-Za-z0-9._:-]", "_", name)[:180]
        return f"{readable}:{sha256(name.encode()).hexdigest()[:16]}"

    def map(self, text: str) -> AsyncMap:
        """One of Celery's maps."""
        return self.client.maps[self.name(f"celery.{text}")]


@hides_variables
def locate(url: str, global_keyprefix: str = "") -> Location:
    """Reads a URL, or several with `;` between them. Raises ValueError."""
    bare, key = split_key(joined(url.split(";")))
    scheme, hosts, path, query = _parts(bare)
    if path and not re.fullmatch(NAME_PATTERN, path):
        raise ValueError("url: the prefix must be 1 to 64 characters from A-Z a-z 0-9 . _ -")
    options, files = {}, []
    for part in filter(None, query.split("&")):
        name, _, value = part.partition("=")
        if name in _OPTIONS:
            options[name] = value
        elif name in TlsFiles._fields:
            files.append(part)
        else:
            allowed = ", ".join((*_OPTIONS, *TlsFiles._fields))
            raise ValueError(f"url: a query parameter must be one of {allowed}")
    credential = f"{quote(key, safe='')}@" if key else ""
    plain = f"{scheme}://{credential}{hosts or '127.0.0.1'}?{'&'.join(files)}".removesuffix("?")
    parse_url(plain)
    # "/0" is what URLs of Redis end with by habit.
    return Location(plain, ("" if path in ("", "0") else f"{path}.") + global_keyprefix, options)


def joined(urls: list[str]) -> str:
    """The first URL with the hosts of all."""
    bare, key = split_key(urls[0].strip())
    scheme, _, path, query = _parts(bare)
    hosts = dict.fromkeys(_parts(split_key(url.strip())[0])[1] for url in urls if url)
    url = f"{scheme}://{','.join(hosts)}/{path}".removesuffix("/")
    return with_key(f"{url}?{query}" if query else url, key)


def split_key(url: str) -> tuple[str, str]:
    """The URL without its key, and the key. A user name before the key means nothing."""
    scheme, _, rest = url.partition("://")
    credential, _, rest = rest.rpartition("@")
    return f"{scheme}://{rest}", unquote(credential.split(":", 1)[-1])


def with_key(url: str, key: str | None) -> str:
    """The reverse of `split_key`."""
    return url.replace("://", f"://:{quote(key, safe='*')}@", 1) if key else url


def masked(url: str) -> str:
    """The URL as it may be shown."""
    parts = map(split_key, filter(None, url.split(";")))
    return ";".join(with_key(bare, key and "**") for bare, key in parts)


def wait_for(coroutine: Coroutine[Any, Any, Reply], seconds: float = TIMEOUT_SECONDS) -> Reply:
    """Runs a coroutine on the event loop of the process's clients. `seconds`: the deadline of its
    requests, and so how long to wait if that loop has stalled."""
    return loop_thread().run(coroutine, StallTimeout(seconds, is_deadline=False))


def request_timeout(seconds: float = TIMEOUT_SECONDS) -> float:
    """The deadline of a request: `seconds`, except in a task. A task waits long: it would lose its
    result, or the rest of its chain."""
    try:
        in_worker = current_task and not current_task.request.called_directly
    except SystemError:  # Celery asks greenlet, which has shut down when uWSGI ends a worker
        in_worker = False
    return WORKER_TIMEOUT_SECONDS if in_worker else seconds


def _parts(bare: str) -> tuple[str, str, str, str]:
    scheme, _, rest = bare.partition("://")
    rest, _, query = rest.partition("?")
    hosts, _, path = rest.partition("/")
    return scheme, hosts, path.strip("/"), query


@cache
@hides_variables
def _client(url: str) -> AsyncClient:
    return AsyncClient(url, name="celery")


class Options(NamedTuple):
    """`lease`: seconds after which the messages of a silent consumer go to others. `priorities`:
    "amqp" if greater numbers come first, "redis" if 0 does. `queue_order`: "round_robin",
    "priority" (as listed) or "sorted". `unroutable`: "error" or "warn", for a task that no queue
    gets. `connect_seconds`, `answer_seconds`: how long a caller waits for a connection, and for an
    answer on one. The last three are None if the options do not say."""

    lease: float
    priorities: str
    queue_order: str
    unroutable: str | None
    connect_seconds: float | None
    answer_seconds: float | None

    def priority_of(self, number: int | str | None) -> int:
        """The priority of a task whose message has this one."""
        priority = max(0, int(number or 0))
        if self.priorities == "redis":
            return max(0, _REDIS_PRIORITY_MAX - priority)
        return min(priority, PRIORITY_MAX)


def read_options(given: Mapping[str, Any]) -> Options:
    """Options of other transports are left alone. Raises ValueError naming the option."""
    lease = given.get("lease", LEASE_MS_DEFAULT / 1000)
    try:
        seconds = float(str(lease).removesuffix("s"))
    except ValueError:
        seconds = 0
    if not 1 <= seconds <= _LEASE_SECONDS_MAX:
        raise ValueError(f"lease: must be 1 to {_LEASE_SECONDS_MAX} seconds, not {lease!r}")
    usual = "redis" if any(name in given for name in _OF_REDIS) else "amqp"
    priorities = given.get("priorities", usual)
    if priorities not in ("amqp", "redis"):
        raise ValueError(
            f"priorities: must be amqp (9 before 0) or redis (0 first), not {priorities!r}"
        )
    unroutable = given.get("unroutable")
    if unroutable not in (None, "error", "warn"):
        raise ValueError(f"unroutable: must be error or warn, not {unroutable!r}")
    return Options(
        lease=seconds,
        priorities=priorities,
        queue_order=given.get("queue_order_strategy", "round_robin"),
        unroutable=unroutable,
        connect_seconds=shortest(given, "socket_connect_timeout"),
        answer_seconds=shortest(given, "socket_timeout", "read_timeout", "write_timeout"),
    )


def shortest(given: Mapping[str, Any], *names: str) -> float | None:
    """The shortest of these time-outs in seconds; None and 0 mean none. Raises ValueError."""
    found = []
    for name in names:
        try:
            seconds = float(given.get(name) or 0)
        except (TypeError, ValueError):
            seconds = -1
        if not seconds >= 0:
            raise ValueError(f"{name}: must be a number of seconds, not {given[name]!r}")
        found.append(min(seconds, DURATION_MS_MAX / 1000))
    return min(filter(None, found), default=None)

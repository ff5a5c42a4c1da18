"""`Channel` holds a client's connection settings, and passes its requests to a `Link`.

The link does the actual work of connecting and retrying, but it belongs to one event loop in one
process. The channel therefore creates a new link after a fork, or in a second `asyncio.run`. A
forked child never uses its parent's connection.

A long poll is a read that the node holds until it has something to return, such as a result.
"""

import asyncio
import os
import ssl
import time
import warnings
import zlib
from collections.abc import Callable
from dataclasses import replace
from typing import Any, ClassVar
from weakref import WeakSet

from taskq.client.calls.capacity import RetryGate
from taskq.client.calls.refusals import Earlier, doubted, is_retryable
from taskq.client.network.address import URL_DEFAULT, URL_VARIABLE, Address, parse_url
from taskq.client.network.credential import Credential
from taskq.client.network.dial import Reach
from taskq.client.network.direct import Direct, Miss
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.link import CLIENT_NAME_LENGTH_MAX, Link, PushListener
from taskq.client.network.tls import ClientTls, TlsFiles
from taskq.client.runtime.loop_thread import is_shared, loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import ConnectionFailed, OutcomeUnknown, Refusal, as_exception
from taskq.limits import WAIT_MS_MAX
from taskq.primitives.tracebacks import hides_variables
from taskq.registry import MESSAGE_OF, Sort

# The target for how many long polls a client renews per second. The real rate can be twice as high,
# because `wait_seconds` shortens each wait by up to half.
RENEWAL_RATE = 50

# Links inherited from a parent process. They are kept alive, because garbage collection would close
# the parent's sockets.
_inherited: list[Link] = []


class Channel:
    """Sends a client's requests to its cluster.

    - `url`: the cluster's URL. The default comes from the environment.
    - `timeout`: the default timeout of a call, in seconds.
    - `name`: the client's name in the nodes' logs.
    - `tls`: certificate files, or a TLS context.
    - `only`: send every request to this node, even if it is not the leader.
    - `reach`: a function that connects to the node, to use instead of TCP.
    """

    # An optional hook that sees every command of this process before it is sent. It may raise an
    # error, return a reply of its own, or return None to let the command through.
    guard: ClassVar[Callable[[Any], Any] | None] = None

    def __init__(
        self,
        url: str | None,
        timeout: float,
        name: str | None,
        tls: TlsFiles | ssl.SSLContext | None,
        only: Address | None = None,
        reach: Reach | None = None,
    ) -> None:
        self._reach = reach
        self._link: Link | None = None
        self._cluster = KnownCluster()
        self._tls: ClientTls | None = None
        self._pid = os.getpid()
        self._closed = False
        self._target = parse_url(url or os.environ.get(URL_VARIABLE) or URL_DEFAULT)
        tls = tls or TlsFiles()
        self._arguments = (url, name, tls)
        if self._target.tls:
            self._tls = ClientTls(tls, self._target.files, os.environ)
        elif isinstance(tls, ssl.SSLContext) or any(tls):
            raise ValueError("url: certificates require taskqs:// instead of taskq://")
        self._key = Credential(self._target.key, os.environ)
        self._is_pinned = only is not None
        if only is not None:
            self._target = replace(self._target, addresses=(only,))
        name = (name or f"pid {self._pid}")[:CLIENT_NAME_LENGTH_MAX]
        # Replace characters that UTF-8 cannot encode, because they would break the handshake.
        self.name = name.encode("utf-8", "replace").decode()
        self.timeout = timeout
        # The receivers of messages that nodes push. The set is weak, because a link lives until it
        # is closed and must not keep its users alive.
        self.listeners: WeakSet[PushListener] = WeakSet()

    @hides_variables
    def to_node(self, address: Address, timeout: float) -> Channel:
        """Returns a new channel to a single node, with the same API key and certificates."""
        url, name, tls = self._arguments
        return Channel(url, timeout, name, tls, only=address)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The addresses of the nodes in the URL."""
        return self._target.addresses

    def __str__(self) -> str:
        return ",".join(map(str, self._target.addresses))

    def send(
        self,
        command: object,
        timeout: float | None = None,
        *,
        wait: float = 0.0,
        retry_full: bool = False,
        late: Callable[[Any], None] | None = None,
        earlier: Earlier | None = None,
        withdrawal: asyncio.Future[None] | None = None,
    ) -> asyncio.Future[Any]:
        """Sends a command, and returns a future for the reply.

        `wait` is the number of seconds for which the node may hold the request. It is added to the
        timeout. `Link.send` explains the other arguments.
        """
        if Channel.guard is not None:
            reply = Channel.guard(command)
            if reply is not None:
                answered = asyncio.get_running_loop().create_future()
                answered.set_result(reply)
                return answered
        seconds = (self.timeout if timeout is None else timeout) + wait
        return self._current_link().send(
            command,
            seconds,
            retry_full=retry_full,
            late=late,
            earlier=earlier,
            withdrawal=withdrawal,
        )

    def retry_gate(self) -> RetryGate:
        """Returns the gate for submits that wait for room. Call it on the client's event loop."""
        return self._current_link().retry_gate

    def _current_link(self) -> Link:
        link = self._link
        # A link serves only the event loop and the process that created it.
        if link is None or link.loop is not asyncio.get_running_loop() or self._pid != os.getpid():
            link = self._new_link()
        return link

    def wait_seconds(self, least: float, subject: bytes) -> float:
        """Returns how long the next long poll should wait, in seconds. `least` is the minimum.

        The wait grows with the number of open polls, so that renewing them does not keep the client
        and the node busy. This delays nothing, because a node answers as soon as it can.

        The wait also varies with a hash of `subject`, such as a task's id. Polls that began
        together are therefore not renewed together.
        """
        link = self._link
        read_count = 0 if link is None else link.read_count
        longest = min(read_count / RENEWAL_RATE, WAIT_MS_MAX / 1000)
        # A CRC is below 2**32, so the fraction is between 0.5 and 1.
        fraction = 1 - zlib.crc32(subject) / 2**33
        return max(least, longest * fraction)

    @property
    def is_full(self) -> bool:
        """Whether a new long poll would have to wait for other polls to end before it is sent."""
        return self._link is not None and self._link.overflow.has_failed

    def request(
        self,
        command: object,
        timeout: float | None = None,
        *,
        wait: float = 0.0,
        retry_full: bool = False,
    ) -> Any:
        """Sends a command, blocks until it is answered, and returns the reply.

        It first tries the direct connection. That is a second socket, which the calling thread uses
        without the event loop. If this attempt gives no final answer, the link retries the command.

        Do not use this for a worker's commands, such as heartbeats. The node would then send task
        cancellations over the direct connection, where they would be ignored.
        """
        seconds = (self.timeout if timeout is None else timeout) + wait
        began = time.monotonic()
        cluster_id = self.cluster_id
        answer = self.ask_directly(command, seconds)
        # `earlier` tells the link about the direct attempt. In both `Earlier` and `Refusal`,
        # `unknown` means that the command may have been carried out.
        earlier: Earlier | None
        if type(answer) is Refusal:
            may_retry = answer.unknown or is_retryable(answer, retry_full=retry_full)
            if not may_retry:
                # Here `doubted` only adds advice to upgrade, if the node is too old.
                raise as_exception(doubted(answer, unknown=False, command=command))
            earlier = Earlier(began, cluster_id, answer.unknown)
        elif answer is Miss.LOST:
            earlier = Earlier(began, cluster_id, unknown=True)
        elif answer is Miss.NOT_SENT:
            earlier = None
        else:
            return answer

        async def send() -> Any:
            return await self.send(command, seconds, retry_full=retry_full, earlier=earlier)

        try:
            return loop_thread().run(send(), StallTimeout(seconds))
        except ConnectionFailed as error:  # the client is closed, or its loop has stalled
            row = MESSAGE_OF[type(command)]
            outcome_is_unknown = earlier is not None and earlier.unknown
            if outcome_is_unknown and row.sort is Sort.COMMAND:  # Only this sort changes state.
                raise OutcomeUnknown(f"{row.name}: may have been carried out: {error}") from None
            raise

    def ask_directly(self, command: object, seconds: float) -> Any:
        """Tries a command on the direct connection. Returns a reply, a `Refusal` or a `Miss`.

        A `Miss` means that the request was not sent, or that its answer was lost.
        """
        if Channel.guard is not None:
            reply = Channel.guard(command)
            if reply is not None:
                return reply
        link = self._link
        if link is None or not loop_thread().runs_elsewhere(link.loop):
            return Miss.NOT_SENT
        return link.direct.ask(command, seconds)

    @property
    def direct(self) -> Direct | None:
        """The link's direct connection for blocking callers, or None if there is no link."""
        link = self._link
        return None if link is None else link.direct

    @property
    def cluster_id(self) -> str:
        """The id of the cluster. It is empty until a node has answered."""
        return self._cluster.id

    @property
    def connected(self) -> bool:
        """Whether there is an open connection to a node."""
        return self._link is not None and self._link.connected and self._pid == os.getpid()

    @property
    def payload_size_max(self) -> int | None:
        """The largest payload that the cluster accepts, in bytes, or None if not connected."""
        link = self._link
        hello = None if link is None else link.hello
        return None if hello is None else hello.payload_size_max

    async def close(self) -> None:
        """Closes the connection, and fails the calls in progress. It is safe to call this twice."""
        link = self.end()
        if link is not None and link.loop is asyncio.get_running_loop():
            await link.close()
        elif link is not None:
            link.end()  # The link's own loop is not running, so there is nothing to await.

    def end(self) -> Link | None:
        """Marks the channel as closed. Returns the link if the caller still has to close it."""
        self._closed = True
        link = self._link
        self._link = None
        if link is None or self._pid != os.getpid() or link.loop.is_closed():
            return None
        return link

    def __del__(self) -> None:
        link: Link | None = getattr(self, "_link", None)  # `__init__` may not have run.
        if link is None or link.closed or self._pid != os.getpid() or link.loop.is_closed():
            return
        warnings.warn(f"unclosed client of {self}", ResourceWarning, stacklevel=2, source=self)
        link.loop.call_soon_threadsafe(link.end)

    def _new_link(self) -> Link:
        if self._closed:
            raise ConnectionFailed("the client is closed")
        loop = asyncio.get_running_loop()
        old = self._link
        pid = os.getpid()
        if old is not None:
            self._abandon_link(old, loop)
        _, custom_name, _ = self._arguments
        if self._pid != pid and not custom_name:
            self.name = f"pid {pid}"
        self._pid = pid
        self._link = Link(
            loop,
            target=self._target,
            key=self._key,
            client=self.name,
            tls=self._tls,
            listeners=self.listeners,
            cluster=self._cluster,
            stays=self._is_pinned,
            reach=self._reach,
        )
        return self._link

    def _abandon_link(self, old: Link, loop: asyncio.AbstractEventLoop) -> None:
        """Abandons a link, because calls now come from another process or another loop."""
        if self._pid != os.getpid():
            _inherited.append(old)
            if old.loop is loop:
                # The child still runs the inherited loop, so the old link would read replies that
                # are meant for the parent.
                old.end()
        elif is_shared(old.loop) and is_shared(loop):
            # Both loops are background loops of the blocking clients. The old loop was replaced
            # when gevent or eventlet patched the process.
            if not old.loop.is_closed():
                old.loop.call_soon_threadsafe(old.end)
        elif old.loop.is_running():
            raise RuntimeError("this AsyncClient is in use on another event loop")

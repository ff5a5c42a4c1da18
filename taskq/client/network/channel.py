"""A client's channel to its cluster. It makes a link for the event loop and process that send.

A link belongs to one loop. After a fork, or in a second `asyncio.run`, the channel makes a new
link. It never uses the connection of the parent process.
"""

from __future__ import annotations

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

from taskq.client.calls.refusals import Earlier, doubted, is_passing
from taskq.client.network.address import URL_DEFAULT, URL_VARIABLE, Address, parse_url
from taskq.client.network.credential import Credential
from taskq.client.network.dial import Reach
from taskq.client.network.direct import Direct, Miss
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.link import Link, PushListener
from taskq.client.network.tls import ClientTls, TlsFiles
from taskq.client.runtime.loop_thread import is_shared, loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import ConnectionFailed, OutcomeUnknown, Refusal, as_exception
from taskq.limits import WAIT_MS_MAX
from taskq.primitives.tracebacks import hides_variables
from taskq.registry import MESSAGE_OF, Sort

# However many reads are idle, a client renews between so many and twice as many in a second.
RENEWAL_RATE = 50

# Links of a parent process. They are kept, because a finaliser would close the parent's sockets.
_inherited: list[Link] = []


class Channel:
    """Where to send, and the link in use. `timeout`: default deadline of a call, in seconds.
    `only`: send to this node alone, whichever node leads. `reach`: see `Dialer`."""

    # If set, it sees each command of the process first. It raises, returns a reply in place of the
    # cluster's, or returns None to let the command pass.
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
        self._given = url, name, tls
        if self._target.tls:
            self._tls = ClientTls(tls, self._target.files, os.environ)
        elif isinstance(tls, ssl.SSLContext) or any(tls):
            raise ValueError("url: certificates require taskqs:// instead of taskq://")
        self._key = Credential(self._target.key, os.environ)
        self._stays = only is not None
        if only is not None:
            self._target = replace(self._target, addresses=(only,))
        # What cannot be encoded would break the greeting, not the call.
        self.name = (name or f"pid {self._pid}")[:200].encode("utf-8", "replace").decode()
        self.timeout = timeout
        # Weak: a link lives until it is closed and must not keep its users alive.
        self.listeners: WeakSet[PushListener] = WeakSet()

    @hides_variables
    def to_node(self, address: Address, timeout: float) -> Channel:
        """A channel to this node alone, with the same key and certificates."""
        url, name, tls = self._given
        return Channel(url, timeout, name, tls, only=address)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The nodes that the url names."""
        return self._target.addresses

    def __str__(self) -> str:
        return ",".join(map(str, self._target.addresses))

    def send(
        self,
        command: Any,
        timeout: float | None = None,
        *,
        wait: float = 0.0,
        retry_full: bool = False,
        late: Callable[[Any], None] | None = None,
        earlier: Earlier | None = None,
        withdrawal: asyncio.Future[None] | None = None,
    ) -> asyncio.Future[Any]:
        """The future of the reply to a command; see `Link.send`.

        `wait`: how many seconds the node may hold the request back. The deadline is that much
        later.
        """
        if Channel.guard is not None and (reply := Channel.guard(command)) is not None:
            answered = asyncio.get_running_loop().create_future()
            answered.set_result(reply)
            return answered
        link = self._link
        if link is None or link.loop is not asyncio.get_running_loop() or self._pid != os.getpid():
            link = self._new_link()
        seconds = (self.timeout if timeout is None else timeout) + wait
        return link.send(
            command,
            seconds,
            retry_full=retry_full,
            late=late,
            earlier=earlier,
            withdrawal=withdrawal,
        )

    def wait_seconds(self, least: float, subject: bytes) -> float:
        """How long a read that is renewed again and again should wait at the node.

        A node answers as soon as it has news, so a longer wait delays nothing. It grows with the
        number of reads, or their renewals would keep both sides busy. It varies with `subject`,
        such as a task's id, so that reads which began together are not renewed together.
        """
        link = self._link
        longest = 0.0 if link is None else min(link.read_count / RENEWAL_RATE, WAIT_MS_MAX / 1000)
        return max(least, longest * (1 - zlib.crc32(subject) / 2**33))

    @property
    def is_full(self) -> bool:
        """Whether a read that may wait would be sent only when others have ended."""
        return self._link is not None and self._link.overflow.has_failed

    def request(
        self,
        command: Any,
        timeout: float | None = None,
        *,
        wait: float = 0.0,
        retry_full: bool = False,
    ) -> Any:
        """`send` for a blocking caller: in its own thread if that succeeds, else on the loop. Not
        for the commands of a worker session: a node pushes to the connection on which they came."""
        seconds = (self.timeout if timeout is None else timeout) + wait
        began, cluster_id = time.monotonic(), self.cluster_id
        answer = self.ask_directly(command, seconds)
        earlier: Earlier | None
        if type(answer) is Refusal:
            if not answer.unknown and not is_passing(answer, retry_full=retry_full):
                raise as_exception(doubted(answer, unknown=False, command=command))
            earlier = Earlier(began, cluster_id, answer.unknown)
        elif type(answer) is Miss:
            earlier = Earlier(began, cluster_id, unknown=True) if answer is Miss.LOST else None
        else:
            return answer

        async def send() -> Any:
            return await self.send(command, seconds, retry_full=retry_full, earlier=earlier)

        try:
            return loop_thread().run(send(), StallTimeout(seconds))
        except ConnectionFailed as error:  # the client is closed, or its loop has stalled
            row = MESSAGE_OF[type(command)]
            if earlier is not None and earlier.unknown and row.sort is Sort.COMMAND:
                raise OutcomeUnknown(f"{row.name}: may have been carried out: {error}") from None
            raise

    def ask_directly(self, command: Any, seconds: float) -> Any:
        """For a blocking caller; see `Direct.ask`."""
        if Channel.guard is not None and (reply := Channel.guard(command)) is not None:
            return reply
        link = self._link
        if link is None or not loop_thread().runs_elsewhere(link.loop):
            return Miss.NOT_SENT
        return link.direct.ask(command, seconds)

    @property
    def direct(self) -> Direct | None:
        """The link's second connection, for threads of this process that may block."""
        link = self._link
        return None if link is None else link.direct

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that this client works with; empty before its first answer."""
        return self._cluster.id

    @property
    def connected(self) -> bool:
        """Whether there is an open connection to a node."""
        return self._link is not None and self._link.connected and self._pid == os.getpid()

    @property
    def payload_size_max(self) -> int | None:
        """The largest payload that the cluster takes, in bytes; None if not connected."""
        link = self._link
        hello = None if link is None else link.hello
        return None if hello is None else hello.payload_size_max

    async def close(self) -> None:
        """Ends open calls and the connection. A second close does nothing."""
        link = self.end()
        if link is not None and link.loop is asyncio.get_running_loop():
            await link.close()
        elif link is not None:
            link.end()  # its loop does not run now

    def end(self) -> Link | None:
        """Stops sending. Returns the link that is left to close on its own loop, if any."""
        self._closed = True
        link, self._link = self._link, None
        if link is None or self._pid != os.getpid() or link.loop.is_closed():
            return None
        return link

    def __del__(self) -> None:
        link: Link | None = getattr(self, "_link", None)
        if link is None or link.closed or self._pid != os.getpid() or link.loop.is_closed():
            return
        warnings.warn(f"unclosed client of {self}", ResourceWarning, stacklevel=2, source=self)
        link.loop.call_soon_threadsafe(link.end)

    def _new_link(self) -> Link:
        if self._closed:
            raise ConnectionFailed("the client is closed")
        loop = asyncio.get_running_loop()
        old, pid = self._link, os.getpid()
        if old is not None:
            self._leave(old, loop)
        if self._pid != pid and not self._given[1]:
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
            stays=self._stays,
            reach=self._reach,
        )
        return self._link

    def _leave(self, old: Link, loop: asyncio.AbstractEventLoop) -> None:
        """Gives up a link, because the calls come from another process or from `loop` now."""
        if self._pid != os.getpid():
            _inherited.append(old)
            if old.loop is loop:
                old.end()  # the child runs its parent's loop, and would read the parent's replies
        elif is_shared(old.loop) and is_shared(loop):
            if not old.loop.is_closed():  # gevent or eventlet has patched the process since
                old.loop.call_soon_threadsafe(old.end)
        elif old.loop.is_running():
            raise RuntimeError("this AsyncClient is in use on another event loop")

"""Opens a connection to any reachable node of a cluster.

Each `Link` has one `Dialer`. The dialer knows two sets of addresses: the configured addresses from
the client's URL, and the addresses of the members that a node lists in its handshake
(`HelloReply`). A round is one attempt at each of these addresses.

A host name may resolve to several IP addresses. In this package, a resolved IP address with its
port is called a place.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial

from taskq.client.calls.call import doubled
from taskq.client.network.address import PORT_DEFAULT, Address, ClusterUrl, parse_address
from taskq.client.network.connection import Connection
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.names import Names, is_number, may_move
from taskq.client.network.old_nodes import REMEDY, NodeTooOld, check_version
from taskq.client.network.race import NoneWon, race
from taskq.client.network.tls import ClientTls, TlsRefused, failure
from taskq.client.runtime.jitter import jitter
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.errors import ConnectionFailed, PermissionDenied, RequestRefused, TaskqError
from taskq.protocol.foreign import BEGINNING_SIZE, MET_REDIS, REDIS_PROBE, REDIS_REFUSALS
from taskq.results import HelloReply

# The timeout for one node in the first round. It is short, so that a silent node costs little time.
CONNECT_SECONDS = 1.0
# The timeout doubles with each round up to this limit, so that a slow node can answer.
CONNECT_SECONDS_MAX = 10.0
# While a round waits for silent nodes, the configured addresses are retried about this often. One
# of them may be a load balancer that has found a working node in the meantime.
REDIAL_SECONDS = 0.4
# taskq and Redis have the same default port. If a client's first handshake is unanswered for this
# long, the client checks whether it has connected to Redis.
REDIS_SECONDS = 0.3

# The addresses at which `taskq up` listens by default.
_LOCAL_BROKER = (Address("127.0.0.1", PORT_DEFAULT), Address("localhost", PORT_DEFAULT))

_log = logging.getLogger("taskq.client")

# Replaces `loop.create_connection` for a node without a TCP address. It takes a protocol factory.
Reach = Callable[[Callable[[], asyncio.BaseProtocol]], Awaitable[object]]


class Dialer:
    """Keeps track of the nodes' addresses, and opens connections to them.

    - `target`: the client's parsed URL.
    - `make`: creates a `Connection` that is not connected yet.
    - `tls`: supplies the TLS context, or is None for plain TCP.
    - `cluster`: rejects nodes that belong to a different cluster.
    - `stays`: use only the configured addresses, and ignore the list of members.
    - `reach`: connects to the node, instead of TCP. It implies `stays`.
    """

    def __init__(
        self,
        target: ClusterUrl,
        make: Callable[[], Connection],
        tls: ClientTls | None,
        cluster: KnownCluster,
        *,
        stays: bool = False,
        reach: Reach | None = None,
    ) -> None:
        self._reach_node = reach
        self._target = target
        self.stays = stays or reach is not None
        self._make = make
        self._tls = tls
        self._cluster = cluster
        self._first_index = 0  # The index of the configured address to try first.
        self._members: dict[str, Address] = {}  # The members' addresses, by node id.
        self._names = Names()
        self._shared_names: set[Address] = set()  # Host names that resolve to several IP addresses.
        self._handshaking: set[Connection] = set()  # Connections whose handshake is in progress.

    def learn(self, hello: HelloReply) -> None:
        """Stores the members that a node has listed. Members with invalid addresses are ignored."""
        self._cluster.met(hello.cluster_id)
        members: dict[str, Address] = {}
        listed = () if self.stays else hello.members
        for node_id, text in listed:
            try:
                members[node_id] = parse_address(text)
            except ValueError:
                continue
        self._members = members
        # Forget the names that are no longer in use.
        self._shared_names &= {*self._target.addresses, *members.values()}

    def address_of(self, node_id: str) -> Address | None:
        """Returns the address of a member, or None if it is unknown."""
        return self._members.get(node_id)

    def turn(self) -> None:
        """Makes later rounds begin with the next configured address."""
        self._first_index = (self._first_index + 1) % len(self._target.addresses)

    def candidates(self, avoided: Collection[Address] = ()) -> list[Address]:
        """Returns all addresses in the order in which to try them.

        The configured addresses come first, beginning with the last that worked. The members
        follow. Addresses in `avoided` are moved to the end.
        """
        configured = self._target.addresses
        rotated = [*configured[self._first_index :], *configured[: self._first_index]]
        known = dict.fromkeys([*rotated, *self._members.values()])
        preferred = [address for address in known if address not in avoided]
        last_resort = set(avoided) & known.keys()
        return [*preferred, *last_resort]

    def addresses_of(self, connection: Connection) -> set[Address]:
        """Returns the addresses of a connection's node, except names shared by several nodes."""
        known = [connection.address, connection.place]
        if connection.hello is not None:
            known.append(self._members.get(connection.hello.node_id))
        return {address for address in known if address} - self._shared_names

    def others(self, connection: Connection) -> list[Address]:
        """Returns the addresses that may lead to a different node than this connection does."""
        same_node = self.addresses_of(connection)
        others = [address for address in self.candidates() if address not in same_node]
        dialled = connection.address
        was_left_out = dialled in same_node
        # An address that no member lists as its own may belong to a load balancer.
        may_be_balancer = was_left_out and dialled not in self._members.values()
        if not others or dialled is None:
            return others
        if may_be_balancer and may_move(dialled.host):
            # Put the host name back. The other nodes may be reachable only through the balancer.
            others.append(dialled)
        return others

    async def round(self, number: int, avoided: Collection[Address] = ()) -> Connection:
        """Tries each node, and returns the first connection that opens.

        `number` counts the rounds from 0. If no connection opens, the first error that applies is
        raised:

        - PermissionDenied if the API key is wrong.
        - RequestRefused if a node refused the handshake.
        - TlsRefused if TLS failed with every node.
        - NodeTooOld if every address leads to a node that is too old.
        - ConnectionFailed.
        """
        seconds = doubled(CONNECT_SECONDS, number, CONNECT_SECONDS_MAX)
        try_all = partial(self.race, self.candidates(avoided), seconds, avoided)
        try:
            # While `try_all` waits for silent nodes, `_keep_trying` redials the configured
            # addresses. Redialling never gives up, so any error from `try_all` must end the race.
            connection = await race([try_all, self._keep_trying], _discard, is_final=lambda _: True)
        except ConnectionFailed:
            now = asyncio.get_running_loop().time()
            # No node of the client's cluster has answered. `move` may switch the client to another
            # cluster that did answer, such as one that was restored from a backup.
            if not self._cluster.move(self._target.addresses, now):
                raise
            connection = await self.race(self.candidates(avoided), seconds, avoided)
        if connection.address in self._target.addresses:
            self._first_index = self._target.addresses.index(connection.address)
        return connection

    async def _keep_trying(self) -> Connection:
        """Retries the configured addresses until a connection opens.

        It skips addresses at which a handshake is already in progress.
        """
        while True:
            await real_sleep_async(jitter().uniform(0.5, 1.5) * REDIAL_SECONDS)
            in_progress = {connection.address for connection in self._handshaking}
            addresses = [
                address for address in self._target.addresses if address not in in_progress
            ]
            with contextlib.suppress(TaskqError):
                return await self.race(addresses, CONNECT_SECONDS)

    async def race(
        self, addresses: Sequence[Address], seconds: float, avoided: Collection[Address] = ()
    ) -> Connection:
        """Tries several addresses, and returns the first connection that opens.

        A machine that is down stays silent instead of refusing the connection. So each attempt
        starts shortly after the previous attempt, without waiting for it to fail. Raises the same
        errors as `round`.
        """
        attempts = [partial(self.connect, address, seconds, avoided) for address in addresses]
        try:
            return await race(attempts, _discard, self._is_final)
        except NoneWon as failed:
            errors = failed.errors
        raise self._combined(errors, addresses, "no other node is known")

    async def connect(
        self, address: Address, seconds: float, avoided: Collection[Address] = ()
    ) -> Connection:
        """Opens a connection to one host. IP addresses in `avoided` are tried last.

        Raises ConnectionFailed, or RequestRefused if the node refuses the handshake.
        """
        try:
            async with asyncio.timeout(seconds):
                connection = await self._resolve_and_open(address, avoided)
        except TimeoutError:
            raise ConnectionFailed(f"no answer within {seconds:g} s") from None
        except OSError as cause:
            raise failure(cause, address.host) from cause
        assert connection.hello is not None
        self.learn(connection.hello)
        return connection

    async def connect_beside(self, other: Connection, connection: Connection) -> Connection:
        """Opens `connection` to the same IP address and port as `other`.

        Raises the same errors as `connect`.
        """
        assert other.address is not None
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                return await self._open(other.address, other.place, connection)
        except TimeoutError:
            raise ConnectionFailed(f"no answer within {CONNECT_SECONDS_MAX:g} s") from None

    async def _resolve_and_open(self, address: Address, avoided: Collection[Address]) -> Connection:
        """Resolves a host name, and connects to the first of its IP addresses that answers."""
        if self._reach_node is not None:
            return await self._open(address, place=None)
        if is_number(address.host):
            return await self._open(address, place=address)
        resolved = await self._names.places(address.host, address.port)
        places = [Address(host, port) for _family, (host, port, *_) in resolved]
        places = list(dict.fromkeys(places))  # Removes duplicates.
        places.sort(key=lambda place: place in avoided)  # Moves the avoided places to the end.
        if len(places) == 1:
            self._shared_names.discard(address)
            return await self._open(address, places[0])
        self._shared_names.add(address)
        attempts = [partial(self._open, address, place) for place in places]
        try:
            return await race(attempts, _discard, self._is_final)
        except NoneWon as failed:
            errors = failed.errors
        # One old node speaks for the name. "localhost" may also have a place where nothing listens.
        for error in errors:
            if isinstance(error, NodeTooOld):
                raise error
        raise self._combined(errors, places, "the name has no address")

    async def _open(
        self, address: Address, place: Address | None, unopened: Connection | None = None
    ) -> Connection:
        """Connects to one place, and completes the handshake.

        `place` is None if the dialer uses `reach`. If `unopened` is None, a new `Connection` is
        created.
        """
        loop = asyncio.get_running_loop()
        connection = unopened or self._make()
        connection.address = address
        connection.place = place
        try:
            if self._reach_node is not None:
                await self._reach_node(lambda: connection)
            else:
                assert place is not None
                context = None if self._tls is None else self._tls.context()
                await loop.create_connection(
                    lambda: connection,
                    place.host,
                    place.port,
                    ssl=context,
                    server_hostname=address.host if context else None,
                )
            await self._await_handshake(connection, address)
        except TaskqError as error:
            connection.abort(error)
            raise
        except OSError as cause:
            failed = failure(cause, address.host)
            connection.abort(failed)
            raise failed from cause
        except Exception as cause:
            # Treat this as a failure of one node, because other nodes may still be reachable.
            _log.exception("connecting to %s failed unexpectedly", address)
            failed = ConnectionFailed(f"{type(cause).__name__}: {cause}")
            connection.abort(failed)
            raise failed from cause
        except BaseException:
            connection.abort(ConnectionFailed("closed"))
            raise
        return connection

    async def _await_handshake(self, connection: Connection, address: Address) -> None:
        """Waits for the handshake, and checks the node's version and its cluster.

        A stale DNS record may lead to a member's former IP address, where a node of another cluster
        now runs. That node may reject the API key, or report a different cluster id. In both cases
        the member just counts as unreachable.

        With TLS the wrong node never gets this far, as it has no certificate for the member's name.
        """
        may_be_stale = (
            self._tls is None and may_move(address.host) and address not in self._target.addresses
        )
        self._handshaking.add(connection)
        probe = None
        if self._tls is None and connection.place is not None and not self._cluster.id:
            probe = asyncio.create_task(_abort_if_redis(connection, connection.place))
        try:
            hello = await connection.opened
        except PermissionDenied as error:
            if may_be_stale:
                raise ConnectionFailed(str(error)) from error
            raise
        finally:
            self._handshaking.discard(connection)
            if probe is not None:
                probe.cancel()
        check_version(hello.server_version)
        # If the node lists the dialled address as its own, the DNS record was not stale.
        owns_address = dict(hello.members).get(hello.node_id) == str(address)
        if may_be_stale and not owns_address and self._cluster.is_other(hello.cluster_id):
            raise ConnectionFailed("a node of another cluster answered")
        self._cluster.check(address, hello.cluster_id, asyncio.get_running_loop().time())

    def _combined(
        self, errors: Sequence[Exception], addresses: Sequence[Address], no_address_text: str
    ) -> TaskqError:
        """Returns the error of `round` for attempts that have all failed."""
        for error in errors:
            if isinstance(error, RequestRefused):
                return error
        failures = zip(addresses, errors, strict=True)
        text = "; ".join(f"{address}: {error}" for address, error in failures) or no_address_text
        if any(isinstance(error, NodeTooOld) for error in errors):
            text += f". {REMEDY}"
        for lasting_failure in (TlsRefused, NodeTooOld):
            if errors and all(isinstance(error, lasting_failure) for error in errors):
                return lasting_failure(text)
        if self._lacks_local_broker(errors):
            text += " (`taskq up` starts a broker there)"
        return ConnectionFailed(text)

    def _lacks_local_broker(self, errors: Sequence[BaseException]) -> bool:
        """Returns whether the client uses the default address, where nothing has listened yet."""
        addresses = self._target.addresses
        if self._cluster.id or len(addresses) > 1 or addresses[0] not in _LOCAL_BROKER:
            return False
        return any(isinstance(error.__cause__, ConnectionRefusedError) for error in errors)

    def _is_final(self, error: BaseException) -> bool:
        """Returns whether one node's error makes it pointless to try the other nodes.

        A rejected API key is final if the client has never connected. If the key has worked
        before, the node may belong to another cluster, so the other nodes are still tried.
        """
        return isinstance(error, PermissionDenied) and not self._cluster.id

    def stop(self) -> None:
        """Stops waiting for host names to be looked up."""
        self._names.stop()


async def _abort_if_redis(connection: Connection, place: Address) -> None:
    """Probes a silent server, and aborts the connection with a clear error if it is Redis."""
    await real_sleep_async(REDIS_SECONDS)
    with contextlib.suppress(OSError):
        reader, writer = await asyncio.open_connection(place.host, place.port)
        with contextlib.closing(writer):
            writer.write(REDIS_PROBE)
            if (await reader.read(BEGINNING_SIZE)).startswith(REDIS_REFUSALS):
                connection.abort(ConnectionFailed(MET_REDIS))


def _discard(connection: Connection) -> None:
    connection.abort(ConnectionFailed("another node answered first"))

"""Connects the real client library to simulated nodes.

    program (real AsyncClient) <--Socket--> fabric <--NodeEnd--> real Session

Unlike with `lines.Line`, the library's own code connects, waits and retries.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

from chaos.sim.fabric import Fabric
from chaos.sim.lines import CLIENT, Line, NodeEnd
from chaos.sim.node_loop import NodeLoop

if TYPE_CHECKING:
    from chaos.sim.machine import Machine

Answer = Callable[[BaseException | None], None]


class ProgramLoop(NodeLoop):
    """The loop of a program that uses the client library. `reach` says who can be dialled."""

    fabric: Fabric
    machines: Mapping[str, Machine]

    def reach(self, fabric: Fabric, machines: Mapping[str, Machine]) -> None:
        """Names of hosts are names of machines."""
        self.fabric, self.machines = fabric, machines

    async def create_connection(  # type: ignore[override]
        self,
        protocol_factory: Callable[[], Any],
        host: str,
        port: int,
        **_: Any,
    ) -> tuple[Socket, Any]:
        """As asyncio has it. A machine without power never answers; one without a node refuses."""
        connected: asyncio.Future[None] = self.create_future()

        def answered(error: BaseException | None) -> None:
            if connected.done():
                return  # given up meanwhile
            if error is None:
                connected.set_result(None)
            else:
                connected.set_exception(error)

        socket = Socket(self, self.machines[host])
        socket.dial(answered)
        try:
            await connected
        except asyncio.CancelledError:
            socket.abort()
            raise
        return socket, socket.begin(protocol_factory())


class Socket(asyncio.Transport):
    """The program's end. A `NodeEnd` takes it for a `Line`: `receive` and `ended` are its calls."""

    def __init__(self, loop: ProgramLoop, machine: Machine) -> None:
        super().__init__()
        self._loop = loop
        self._machine = machine
        self._protocol: Any = None
        self._unread: list[bytes] = []
        self._end: NodeEnd | None = None
        self._arrives = 0.0  # of what was sent last: nothing overtakes
        self.closed = False

    # --- dialling ---------------------------------------------------------------------------------

    def dial(self, answered: Answer) -> None:
        """Knocks at the node's machine."""
        self._carry(0, self._knock, answered)

    def _knock(self, answered: Answer) -> None:
        machine, process = self._machine, self._machine.process
        if not machine.powered or self.closed:
            return
        if process is None or process.server is None:
            self._back(answered, ConnectionRefusedError(f"nobody listens on {machine.name}"))
            return
        self._end = NodeEnd(self._loop.fabric, process, cast("Line", self))
        process.loop.call_soon(self._end.accept)
        self._back(answered, None)

    def _back(self, deliver: Callable[..., object], *arguments: Any) -> None:
        """From the node's machine to the program's loop."""
        fabric, name = self._loop.fabric, self._machine.name
        arrives = fabric.world.now + fabric.delay(name, CLIENT)
        fabric.carry(name, CLIENT, arrives, lambda: self._loop.call_soon(deliver, *arguments))

    def begin(self, protocol: Any) -> Any:
        """The connection is open: `protocol` hears of it, and of what came already."""
        self._protocol = protocol
        protocol.connection_made(self)
        unread, self._unread = self._unread, []
        for data in unread:
            self._loop.call_soon(self._read, data)
        return protocol

    # --- from the node ----------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        """Bytes of the node, at the program's machine."""
        self._loop.call_soon(self._read, data)

    def _read(self, data: bytes) -> None:
        if self._protocol is None:
            self._unread.append(data)
        elif not self.closed:
            self._protocol.data_received(data)

    def ended(self) -> None:
        """The node closed the connection."""
        self._loop.call_soon(self._lose, None)

    def _lose(self, error: Exception | None) -> None:
        if not self.closed:
            self.closed = True
            if self._protocol is not None:
                self._protocol.connection_lost(error)

    # --- what the library asks of its transport ---------------------------------------------------

    def write(self, data: Any) -> None:
        if not self.closed:
            self._carry(len(data), self._arrive, bytes(data))

    def _carry(self, size: int, deliver: Callable[..., object], *arguments: Any) -> None:
        fabric, name = self._loop.fabric, self._machine.name
        self._arrives = max(self._arrives, fabric.world.now + fabric.delay(CLIENT, name, size))
        fabric.carry(CLIENT, name, self._arrives, lambda: deliver(*arguments))

    def _arrive(self, data: bytes) -> None:
        if not self._machine.powered or self._end is None:
            return
        if self._end.lives:
            self._end.arrive(data)
        else:
            self._back(self._lose, ConnectionResetError("the node is gone"))

    def abort(self) -> None:
        if not self.closed:
            self.closed = True
            if self._end is not None:
                self._carry(0, self._end.hung_up)
            if self._protocol is not None:
                self._loop.call_soon(self._protocol.connection_lost, None)

    def close(self) -> None:
        self.abort()

    def is_closing(self) -> bool:
        return self.closed

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Whatever is written is on its way."""

    def get_write_buffer_size(self) -> int:
        return 0

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default

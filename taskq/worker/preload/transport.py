"""Makes a forked pool process look like an ordinary asyncio subprocess to the worker.

With `preload`, pool processes are forked by a helper process, the template. They are not children
of the worker, so asyncio's own transport cannot manage them.
"""

import asyncio
import os

_STDIN = 0
_STDOUT = 1


class ForkedTransport(asyncio.SubprocessTransport):
    """Reports a forked process's output and exit to `protocol`."""

    def __init__(self, protocol: asyncio.SubprocessProtocol) -> None:
        super().__init__()
        self._process_protocol = protocol
        self._pipes: dict[int, asyncio.BaseTransport] = {}
        self._pid = 0
        self._returncode: int | None = None
        self._has_closed_output = False
        self._is_orphan = False

    async def connect(self, commands: int, answers: int) -> None:
        """Takes over the worker's ends of the two pipes."""
        loop = asyncio.get_running_loop()
        writer = os.fdopen(commands, "wb", buffering=0)
        reader = os.fdopen(answers, "rb", buffering=0)
        self._pipes[_STDIN], _ = await loop.connect_write_pipe(asyncio.Protocol, writer)
        self._pipes[_STDOUT], _ = await loop.connect_read_pipe(lambda: _Answers(self), reader)

    # --- process events -------------------------------------------------------------------------

    def forked(self, pid: int) -> None:
        """Reports that the process has been forked."""
        self._pid = pid
        self._process_protocol.connection_made(self)

    def exited(self, returncode: int) -> None:
        """Reports that the process has exited."""
        self._returncode = returncode
        self._process_protocol.process_exited()

    def orphaned(self) -> None:
        """Records that the template has died, and so can no longer report the process's exit.

        From now on, the process counts as exited once its output pipe has closed.
        """
        self._is_orphan = True
        if self._has_closed_output:
            self._process_protocol.process_exited()

    def output_received(self, data: bytes) -> None:
        """Forwards data from the process's output pipe."""
        self._process_protocol.pipe_data_received(_STDOUT, data)

    def output_closed(self, error: Exception | None) -> None:
        """Reports that the process's output pipe has closed."""
        self._has_closed_output = True
        self._process_protocol.pipe_connection_lost(_STDOUT, error)
        if self._is_orphan:
            self._process_protocol.process_exited()

    # --- see `asyncio.SubprocessTransport` ------------------------------------------------------

    def get_pid(self) -> int:
        """Returns the process id."""
        return self._pid

    def get_returncode(self) -> int | None:
        """Returns the exit code, or None if the template has not reported an exit."""
        return self._returncode

    def get_pipe_transport(self, fd: int) -> asyncio.BaseTransport | None:
        """Returns the process's input pipe for `fd` 0, and its output pipe for `fd` 1."""
        return self._pipes.get(fd)

    def close(self) -> None:
        """Closes both pipes."""
        for transport in self._pipes.values():
            transport.close()


class _Answers(asyncio.Protocol):
    """Reads the pipe from the process."""

    def __init__(self, transport: ForkedTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._transport.output_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport.output_closed(exc)

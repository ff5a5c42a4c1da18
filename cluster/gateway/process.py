"""Opens the gateway's ports, and starts, supervises and stops the gateway process.

The gateway is a child process of the node that serves REST, gRPC and the web UI, and delivers
webhooks. This module runs in the node. The two processes share a socket pair, called the channel.
Over the channel, the gateway sends heartbeats and opens connections to the node.

    listening --start()--> running --exited, or frozen and killed--> pause --> running ...
                              |
                              +--stop()--> ended

The node owns the listening sockets, and the gateway inherits them. A port that is already in use is
therefore detected when the node starts. The ports also stay open while the gateway restarts, so new
clients only wait for a moment.
"""

import asyncio
import importlib.util
import os
import socket
import subprocess
import sys
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

import structlog

from cluster.config import Config
from cluster.config.checks import DEFAULT, is_protected
from cluster.config.groups import ApiKey
from cluster.gateway.upstream.channel import (
    Beat,
    Bounds,
    ChannelClosed,
    GatewaySettings,
    take_record,
)
from cluster.gateway.upstream.login_secrets import new_file, write_secrets
from cluster.listening import listen, places_of
from cluster.place import Place, place_of_grpc, place_of_rest
from cluster.system import has_abstract_sockets
from taskq.installation import install_command

log = structlog.get_logger(__name__)
ports_log = structlog.get_logger("cluster.gateway.ports")

# Creates the node's protocol object for a new connection. The argument is the client's address, or
# an empty string if the connection is for the gateway itself.
Admit = Callable[[str], asyncio.BaseProtocol]

# Runs the module that the first argument names. With `python -m`, a user's module called `cluster`
# could hide this package. The program's name tells `import taskq` to load no public names.
_BOOT = (
    "import gc, runpy, sys; gc.disable(); sys.argv[0] = 'tq-gateway'; "
    "from taskq.cli.node_package import import_node_package; import_node_package(); "
    "runpy.run_module(sys.argv.pop(1), run_name='__main__', alter_sys=True)"
)

BACKLOG = 1024
# The optional packages that each protocol needs.
REST_MODULES = ("starlette", "h11")
GRPC_MODULES = ("grpc", "grpc_health", "grpc_reflection")

# The pauses before consecutive restarts. The last value applies to all further restarts.
PAUSES_SECS = (0.2, 1.0, 2.0, 5.0, 15.0, 30.0)
# If the process ran longer than this, the pauses start again with the shortest.
BACKOFF_RESET_SECS = 60.0
# How long the gateway may take to finish its requests when the node stops.
STOP_SECS = 3.0
# How long the process may take to exit after it has closed the channel.
END_SECS = 1.0
# How often the node checks whether the process is frozen.
CHECK_SECS = 0.5
# After this many crashes in a row, the gateway counts as down until it has run for `STEADY_SECS`.
CRASH_COUNT = 3
STEADY_SECS = 10.0

# After this long without a heartbeat, the gateway is reported as down, but is not killed yet.
SILENT_SECS = 3.0
# A gateway without heartbeats is killed after `monitoring.stall_limit_secs`. That limit is
# multiplied by this factor if the process still uses the CPU.
BUSY_FACTOR = 3
# Replaces `BUSY_FACTOR` while the process is starting. The result is at least `STARTING_SECS_MIN`.
STARTING_FACTOR = 10
STARTING_SECS_MIN = 120.0
# At most this much of the time between two checks counts as silence. Without this limit, the
# gateway would seem frozen after the whole machine was suspended.
CHECK_SECS_MAX = 1.0


class PortTaken(Exception):
    """Raised when a configured port cannot be opened.

    The message names the setting.
    """


class _Port(NamedTuple):
    """The listening sockets of one port, and the address at which local clients reach it.

    Both fields are empty if the port is not served.
    """

    sockets: Sequence[socket.socket] = ()
    address: str = ""

    def close(self) -> None:
        """Closes the listening sockets."""
        for sock in self.sockets:
            sock.close()


class Gateway:
    """Supervises the gateway process of one node.

    `cluster/node.py` calls `open`, `start` and `stop`. The metrics read `restarts`, `waiting_count`
    and `refused_count`.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._rest = _Port()
        self._grpc = _Port()
        self._supervisor: asyncio.Task[None] | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._channel: socket.socket | None = None
        self._ended = asyncio.Event()  # set when the process closes the channel
        self._watchdog: Watchdog | None = None  # None while there is no process
        self._began = 0.0  # when the current process was started
        self._crash_count = 0  # crashes in a row
        self._is_renewing = False  # whether `renew` has asked the process to exit
        self._refused_before = 0  # the part of `refused_count` from earlier processes
        self.restarts = {"exited": 0, "frozen": 0}
        self.waiting_count = 0  # long polls and streams that are open now
        self.refused_count = 0  # long polls and streams that were refused at a limit
        # The descriptor of a file with the secrets that encrypt the web UI's login cookies.
        self._login_secrets = new_file()
        weakref.finalize(self, os.close, self._login_secrets)
        self.replace_keys(config.auth.api_keys)

    def replace_keys(self, keys: Iterable[ApiKey]) -> None:
        """Updates the web UI's login secrets to match the node's current API keys."""
        write_secrets(self._login_secrets, (key.hash for key in keys))

    async def open(self) -> None:
        """Opens the ports that are enabled. Raises PortTaken."""
        config = self._config
        if config.api.enable_rest:
            self._rest = await _open_port("REST", REST_MODULES, config, place_of_rest(config))
        try:
            if config.api.enable_grpc and _can_serve_grpc(config):
                self._grpc = await _open_port("gRPC", GRPC_MODULES, config, place_of_grpc(config))
        except PortTaken:
            self._rest.close()
            raise

    @property
    def rest(self) -> str:
        """The address of the REST port; empty if it is not served."""
        return self._rest.address

    @property
    def grpc(self) -> str:
        """The address of the gRPC port; empty if it is not served."""
        return self._grpc.address

    @property
    def is_wanted(self) -> bool:
        """Whether the node runs a gateway."""
        return self._supervisor is not None

    def trouble(self) -> str:
        """Returns why the gateway is not serving, or an empty string if it is healthy."""
        if not self.is_wanted:
            return "this node runs no gateway"
        uptime_secs = asyncio.get_running_loop().time() - self._began
        is_unsteady = self._watchdog is None or uptime_secs < STEADY_SECS
        if self._crash_count >= CRASH_COUNT and is_unsteady:
            return f"the gateway has been restarted {self._crash_count} times in a row"
        if self._watchdog is None:
            return "the gateway is starting"
        return self._watchdog.trouble()

    def start(self, admit: Admit) -> None:
        """Starts the gateway, if there is a port to serve or webhooks are enabled."""
        if self._rest.sockets or self._grpc.sockets or self._config.webhooks.allowed_hosts:
            self._supervisor = asyncio.create_task(self._keep_running(admit))

    async def stop(self) -> None:
        """Stops the gateway, after giving it `STOP_SECS` to finish its requests.

        A second call does nothing.
        """
        supervisor = self._supervisor
        self._supervisor = None
        self._rest.close()
        self._grpc.close()
        if supervisor is None:
            return
        if self._channel is None or self._process is None:
            supervisor.cancel()  # the supervising task is pausing before a restart
        else:
            # Closing the node's side of the channel tells the gateway to exit.
            self._channel.shutdown(socket.SHUT_WR)
            await asyncio.wait({supervisor}, timeout=STOP_SECS)
            if not supervisor.done():
                log.warning("the gateway was killed", why=f"it did not exit within {STOP_SECS:g} s")
                self._process.kill()
        await asyncio.gather(supervisor, return_exceptions=True)

    def renew(self) -> None:
        """Restarts the gateway gracefully.

        Its clients have to reconnect, which lets a load balancer send them to other nodes.
        """
        if self._channel is not None:
            self._is_renewing = True
            self._channel.shutdown(socket.SHUT_WR)

    async def _keep_running(self, admit: Admit) -> None:
        """Runs the process, and restarts it after each exit until `stop` is called."""
        loop = asyncio.get_running_loop()
        while True:
            self._began = loop.time()
            watchdog = Watchdog(self._config.monitoring.stall_limit_secs, self._began)
            try:
                status: int | str = await self._run(admit, watchdog)
            except OSError as error:  # there is no memory or no descriptor for a process
                status = str(error)
            if self._supervisor is None:  # `stop` was called
                return
            self.waiting_count = 0
            self._refused_before = self.refused_count
            if self._is_renewing:
                self._is_renewing = False
                continue
            # The time for which the process was frozen does not count as uptime.
            uptime_secs = loop.time() - self._began - watchdog.silent_secs
            if uptime_secs > BACKOFF_RESET_SECS:
                self._crash_count = 0
            self._crash_count += 1
            pause_number = min(self._crash_count, len(PAUSES_SECS))  # counted from 1
            pause = PAUSES_SECS[pause_number - 1]
            self.restarts["frozen" if watchdog.is_frozen else "exited"] += 1
            if watchdog.is_frozen:
                log.error(
                    "the gateway was frozen and is being restarted",
                    silent_secs=round(watchdog.silent_secs),
                    pause_secs=pause,
                )
            else:
                text = "the gateway exited and is being restarted"
                log.error(text, status=status, pause_secs=pause)
            await asyncio.sleep(pause)

    async def _run(self, admit: Admit, watchdog: Watchdog) -> int:
        """Runs the process once, and returns its exit status."""
        loop = asyncio.get_running_loop()
        self._ended.clear()
        node_end, gateway_end = socket.socketpair()
        with node_end:
            with gateway_end:
                process = self._start(gateway_end)
            self._process = process
            self._channel = node_end
            self._watchdog = watchdog
            try:
                node_end.sendall(f"{self._settings().model_dump_json()}\n".encode())
                node_end.setblocking(False)
                loop.add_reader(node_end, self._read_channel, node_end, admit, watchdog)
                await self._watch(process, watchdog)
            except OSError:
                pass  # the process exited before it read its settings
            finally:
                self._channel = None
                self._watchdog = None
                loop.remove_reader(node_end)
                # A process that has closed the channel is either about to exit, or hangs.
                status = await asyncio.to_thread(_end, process)
        return status

    async def _watch(self, process: subprocess.Popen[bytes], watchdog: Watchdog) -> None:
        """Waits until the process closes the channel, or kills the process if it freezes."""
        while not self._ended.is_set():
            watchdog.check(asyncio.get_running_loop().time(), _cpu_ticks_of(process))
            if watchdog.is_frozen:
                process.kill()
                return
            with suppress(TimeoutError):
                await asyncio.wait_for(self._ended.wait(), CHECK_SECS)

    def _start(self, channel: socket.socket) -> subprocess.Popen[bytes]:
        descriptors = [
            sock.fileno() for sock in (channel, *self._rest.sockets, *self._grpc.sockets)
        ]
        arguments = map(str, (channel.fileno(), os.getpid()))
        return subprocess.Popen(
            [sys.executable, "-P", "-c", _BOOT, "cluster.gateway.server", *arguments],
            stdin=subprocess.DEVNULL,
            pass_fds=[*descriptors, self._login_secrets],
            # Let the child import the same modules as this process.
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            # Ctrl-C in the terminal must reach only the node, which then stops its gateway.
            start_new_session=True,
        )

    def _settings(self) -> GatewaySettings:
        config = self._config
        return GatewaySettings(
            node_id=config.raft.node_id,
            version=version("taskq-cluster"),
            api=config.api,
            monitoring=config.monitoring,
            auth_enabled=config.auth.enabled,
            is_protected=is_protected(config, place_of_rest(config).host_key),
            login_secrets=self._login_secrets,
            rest=tuple(sock.fileno() for sock in self._rest.sockets),
            grpc=tuple(sock.fileno() for sock in self._grpc.sockets),
            webhooks=config.webhooks,
            bounds=bounds_of(config),
        )

    def _read_channel(self, channel: socket.socket, admit: Admit, watchdog: Watchdog) -> None:
        """Handles the heartbeats and the new connections that the gateway has sent."""
        loop = asyncio.get_running_loop()
        try:
            while received := take_record(channel):
                if isinstance(received, Beat):
                    if not watchdog.has_started:
                        log.info("the gateway serves", rest=self.rest, grpc=self.grpc)
                    watchdog.beat()
                    self.waiting_count = received.waiting_count
                    self.refused_count = self._refused_before + received.refused_count
                else:
                    protocol = admit(received.caller)
                    loop.create_task(_adopt(protocol, received.connection))  # noqa: RUF006
        except ChannelClosed:
            loop.remove_reader(channel)
            self._ended.set()


def bounds_of(config: Config) -> Bounds:
    """Returns the limits in `config` that apply to the gateway."""
    return Bounds(
        waiting_count_max=config.api.max_waiting_calls,
        waiting_per_key_max=config.api.max_waiting_calls_per_key,
        pacing_factor=config.api.pacing_factor,
        request_count_max=config.broker.max_requests_in_flight,
        connection_count_max=config.broker.max_connections,
    )


def _cpu_ticks_of(process: subprocess.Popen[bytes]) -> int | None:
    """Returns the CPU time that a sleeping or stopped process has used, in clock ticks.

    Returns None if the process is runnable or is waiting for the disk, or if `/proc` cannot be
    read.
    """
    try:
        # The fields after the command name, which is in parentheses. See proc(5).
        fields = Path(f"/proc/{process.pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    state = fields[0]
    if state in b"RD":  # R means runnable, and D means waiting for the disk
        return None
    user_ticks = int(fields[11])
    system_ticks = int(fields[12])
    return user_ticks + system_ticks


def _end(process: subprocess.Popen[bytes]) -> int:
    """Waits `END_SECS` for the process to exit, kills it otherwise, and returns its status."""
    try:
        return process.wait(END_SECS)
    except subprocess.TimeoutExpired:
        process.kill()
        return process.wait()


async def _adopt(protocol: asyncio.BaseProtocol, connection: socket.socket) -> None:
    """Serves a connection from the gateway as if the node's client port had accepted it."""
    loop = asyncio.get_running_loop()
    try:
        await loop.connect_accepted_socket(lambda: protocol, connection)
    except OSError as error:
        connection.close()
        log.warning("a gateway connection failed", why=str(error))


def _can_serve_grpc(config: Config) -> bool:
    """Returns whether the system has the sockets of the gRPC relay, and logs it if not."""
    if has_abstract_sockets():
        return True
    was_requested = config.source("api.enable_grpc") != DEFAULT
    report = ports_log.warning if was_requested else ports_log.info
    report("gRPC is not served", why="it needs abstract Unix sockets, which only Linux has")
    return False


async def _open_port(name: str, modules: Sequence[str], config: Config, place: Place) -> _Port:
    """Opens the port for the protocol `name`, which needs the packages `modules`.

    Raises PortTaken if the port was configured explicitly and cannot be opened. A default port that
    is in use, or a missing package, only causes a warning.
    """
    missing = [module for module in modules if importlib.util.find_spec(module) is None]
    if missing:
        command = install_command("broker")
        ports_log.warning(f"{name} is not served", missing=missing, command=command)
        return _Port()
    try:
        sockets = listen(await places_of(place.host, place.port), place.port, BACKLOG)
    except OSError as error:
        why = place.obstacle(error)
        if config.source(place.port_key) != DEFAULT:
            raise PortTaken(why) from error
        ports_log.warning(f"{name} is not served", why=why)
        return _Port()
    return _Port(sockets, place.reached_at(sockets[0].getsockname()[1]))


class Watchdog:
    """Decides whether one gateway process is frozen.

        starting --first heartbeat--> serving --no heartbeat for `limit_secs`--> frozen

    The gateway's event loop sends a heartbeat every second, even when it is busy. A silent process
    that still uses the CPU may just be slow, so it gets more time. This class reads no clock: the
    caller passes the time.
    """

    def __init__(self, limit_secs: float, now: float) -> None:
        self._limit_secs = max(limit_secs, SILENT_SECS)
        self._checked_at = now
        self._cpu_ticks: int | None = 0
        self._idle_secs = 0.0  # time without a heartbeat and without CPU use
        self.silent_secs = 0.0  # time without a heartbeat
        self.has_started = False

    def beat(self) -> None:
        """Records a heartbeat."""
        self.has_started = True
        self.silent_secs = 0.0
        self._idle_secs = 0.0

    def check(self, now: float, cpu_ticks: int | None) -> None:
        """Records a check of the process.

        Call this at least once a second. `cpu_ticks` is the CPU time that the process has used, or
        None if the process may be working right now.
        """
        elapsed_secs = min(max(now - self._checked_at, 0.0), CHECK_SECS_MAX)
        self.silent_secs += elapsed_secs
        is_idle = cpu_ticks is not None and cpu_ticks == self._cpu_ticks
        if is_idle:
            self._idle_secs += elapsed_secs
        else:
            self._idle_secs = 0.0
        self._checked_at = now
        self._cpu_ticks = cpu_ticks

    @property
    def is_frozen(self) -> bool:
        """Whether the process has been silent for so long that the node must kill it."""
        silent_secs_max = BUSY_FACTOR * self._limit_secs
        if not self.has_started:
            silent_secs_max = max(STARTING_FACTOR * self._limit_secs, STARTING_SECS_MIN)
        return self._idle_secs >= self._limit_secs or self.silent_secs >= silent_secs_max

    def trouble(self) -> str:
        """Returns why the process is not serving, or an empty string if it is healthy."""
        if not self.has_started:
            return "the gateway is starting"
        if self.silent_secs >= SILENT_SECS:
            return f"the gateway has not responded for {self.silent_secs:.0f} s"
        return ""

"""Builds and runs the gateway's gRPC server.

The server offers one method for each command, a stream for workers, and the standard health and
reflection services. It does not listen on the gRPC port itself. A relay accepts the clients'
connections, and forwards their bytes to the server (see `relay.py`).
"""

import logging
import socket

import grpc

from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.calls import Calls
from cluster.gateway.grpc.keyless import HealthService, Keyless
from cluster.gateway.grpc.relay import Relay
from cluster.gateway.grpc.schema import PACKAGE, SERVICE, WORK_CALL
from cluster.gateway.grpc.work import Work
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.keys import KeyCheck
from taskq.limits import FRAME_SIZE_MAX, KIB

# The server's limit on concurrent calls is this number plus `api.max_waiting_calls`.
CALL_COUNT_MAX = 4000
# The timeouts that apply when the node stops.
ANSWER_SECS = 0.8  # for the node to answer the calls in progress
FINISH_SECS = 1.0  # for these calls to end
DRAIN_SECS = 0.2  # for the relay to forward their last bytes
# A connection that does not complete its handshake in this time is closed.
HANDSHAKE_MS = 10_000
# The interval and the timeout of keepalive pings, which detect clients that have vanished.
PING_MS = 20_000
PING_ANSWER_MS = 10_000
# A client that keeps pinging at shorter intervals than this is disconnected.
CLIENT_PING_MS_MIN = 500
# How many bytes a call may send before the gateway has checked its API key and starts reading.
UNREAD_SIZE_MAX = 16 * KIB


class GrpcInterface:
    """Builds the gRPC server with its limits and services, and runs it behind the relay."""

    def __init__(self, context: Context) -> None:
        self._context = context
        api = context.settings.api
        auth_enabled = context.settings.auth_enabled
        self._server = grpc.aio.server(
            maximum_concurrent_rpcs=CALL_COUNT_MAX + api.max_waiting_calls,
            options=[
                ("grpc.max_receive_message_length", min(api.body_size_max, FRAME_SIZE_MAX)),
                ("grpc.max_send_message_length", -1),  # unlimited
                ("grpc.max_metadata_size", api.header_size_max),
                ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
                ("grpc.keepalive_time_ms", PING_MS),
                ("grpc.keepalive_timeout_ms", PING_ANSWER_MS),
                ("grpc.http2.min_ping_interval_without_data_ms", CLIENT_PING_MS_MIN),
                ("grpc.keepalive_permit_without_calls", 1),
                ("grpc.http2.lookahead_bytes", UNREAD_SIZE_MAX),
                ("grpc.http2.bdp_probe", 0),  # probing would raise the lookahead to megabytes
            ],
        )
        logging.getLogger("grpc._cython.cygrpc").addFilter(_is_worth_logging)
        # Long polls and streams are limited separately, by `api.max_waiting_calls`. So allow one
        # extra connection for each that is open now (`waiting_count`).
        self._relay = Relay(
            lambda: api.max_connections + context.broker.waiting_count,
            auth_enabled=auth_enabled,
            is_protected=context.settings.is_protected,
        )
        callers = Callers(self._relay, KeyCheck(context.broker, auth_enabled=auth_enabled))
        self._calls = Calls(context.broker, callers, api.request_timeout_secs)
        work = Work(context.broker, callers, api.request_timeout_secs, context.stopping)
        handlers = {
            **self._calls.handlers,
            WORK_CALL.name: grpc.stream_stream_rpc_method_handler(work.serve),
        }
        service = grpc.method_handlers_generic_handler(f"{PACKAGE}.{SERVICE}", handlers)
        keyless = Keyless(callers, HealthService(context.broker, context.stopping))
        self._server.add_generic_rpc_handlers((service, *keyless.handlers))

    async def start(self) -> None:
        """Starts the server, and then the relay."""
        if self._context.certificates is None:
            self._server.add_insecure_port(self._relay.target)
        else:
            from cluster.gateway.grpc.certificates import GrpcCertificates

            certificates = GrpcCertificates(self._context.certificates)
            certificates.watch(self._context.files)
            self._server.add_secure_port(self._relay.target, certificates.credentials)
        await self._server.start()
        await self._relay.start(
            socket.socket(fileno=descriptor) for descriptor in self._context.settings.grpc
        )

    async def stop(self) -> None:
        """Stops accepting connections, and finishes the calls in progress."""
        self._relay.close()
        self._calls.stop(ANSWER_SECS)
        await self._server.stop(FINISH_SECS)
        await self._relay.drain(DRAIN_SECS)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Filters out the traceback that grpcio logs when it sends to a disconnected client."""
    error = record.exc_info[1] if record.exc_info else None
    return type(error).__name__ != "ExecuteBatchError"

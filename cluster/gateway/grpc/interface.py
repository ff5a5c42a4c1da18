"""The interface for gRPC: every command as a call, the stream of workers, health and reflection."""

from __future__ import annotations

import logging
import socket

import grpc

from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.calls import Calls
from cluster.gateway.grpc.certificates import GrpcCertificates
from cluster.gateway.grpc.health import Health
from cluster.gateway.grpc.keyless import Keyless
from cluster.gateway.grpc.relay import Relay
from cluster.gateway.grpc.schema import PACKAGE, SERVICE, WORK_CALL
from cluster.gateway.grpc.work import Work
from cluster.gateway.interface import Context
from cluster.gateway.keys import KeyCheck
from taskq.limits import FRAME_SIZE_MAX, KIB

# Calls under way, those of all clients together, beside those that wait (api.max_waiting_calls).
CALL_COUNT_MAX = 4000
# When the node stops: for the node's answers, for the calls to end, and for their last bytes.
ANSWER_SECS, FINISH_SECS, DRAIN_SECS = 0.8, 1.0, 0.2
# A connection that does not greet in this time is closed. Milliseconds.
HANDSHAKE_MS = 10_000
# A client that is gone without a word is noticed within these two. Milliseconds.
PING_MS = 20_000
PING_ANSWER_MS = 10_000
# A client that keeps pinging more often than this is disconnected. Milliseconds.
CLIENT_PING_MS_MIN = 500
# What a call may send before the gateway reads its message, that is, before its key is checked.
UNREAD_SIZE_MAX = 16 * KIB


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """The library logs a traceback if it cannot send to a client that has just hung up."""
    error = record.exc_info[1] if record.exc_info else None
    return type(error).__name__ != "ExecuteBatchError"


class GrpcInterface:
    """See the module."""

    def __init__(self, context: Context) -> None:
        self._context = context
        api, auth_enabled = context.settings.api, context.settings.auth_enabled
        self._server = grpc.aio.server(
            maximum_concurrent_rpcs=CALL_COUNT_MAX + api.max_waiting_calls,
            options=[
                ("grpc.max_receive_message_length", min(api.body_size_max, FRAME_SIZE_MAX)),
                ("grpc.max_send_message_length", -1),
                ("grpc.max_metadata_size", api.header_size_max),
                ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
                ("grpc.keepalive_time_ms", PING_MS),
                ("grpc.keepalive_timeout_ms", PING_ANSWER_MS),
                ("grpc.http2.min_ping_interval_without_data_ms", CLIENT_PING_MS_MIN),
                ("grpc.keepalive_permit_without_calls", 1),
                ("grpc.http2.lookahead_bytes", UNREAD_SIZE_MAX),
                ("grpc.http2.bdp_probe", 0),  # it would raise that to megabytes
            ],
        )
        logging.getLogger("grpc._cython.cygrpc").addFilter(_is_worth_logging)
        # Waiting calls have bounds of their own, and must not keep other clients out.
        self._relay = Relay(
            lambda: api.max_connections + context.broker.waiting_count, auth_enabled=auth_enabled
        )
        callers = Callers(self._relay, KeyCheck(context.broker, auth_enabled=auth_enabled))
        self._calls = Calls(context.broker, callers, api.request_timeout_secs)
        work = Work(context.broker, callers, api.request_timeout_secs, context.stopping)
        handlers = {
            **self._calls.handlers,
            WORK_CALL.name: grpc.stream_stream_rpc_method_handler(work.serve),
        }
        service = grpc.method_handlers_generic_handler(f"{PACKAGE}.{SERVICE}", handlers)
        keyless = Keyless(callers, Health(context.broker, context.stopping))
        self._server.add_generic_rpc_handlers((service, *keyless.handlers))

    async def start(self) -> None:
        """Serves from now on."""
        if self._context.certificates is None:
            self._server.add_insecure_port(self._relay.target)
        else:
            certificates = GrpcCertificates(self._context.certificates)
            certificates.watch(self._context.files)
            self._server.add_secure_port(self._relay.target, certificates.credentials)
        await self._server.start()
        await self._relay.start(socket.socket(fileno=one) for one in self._context.settings.grpc)

    async def stop(self) -> None:
        """Takes nothing new, and answers what is under way."""
        self._relay.close()
        self._calls.stop(ANSWER_SECS)
        await self._server.stop(FINISH_SECS)
        await self._relay.drain(DRAIN_SECS)

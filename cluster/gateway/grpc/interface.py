"""The interface for gRPC: every command as a call, the stream of workers, health and reflection."""

from __future__ import annotations

import grpc
import structlog
from grpc_health.v1 import health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from cluster.gateway.grpc.calls import Calls
from cluster.gateway.grpc.health import SERVICES, Health
from cluster.gateway.grpc.messages import POOL, class_of
from cluster.gateway.grpc.port import GrpcCertificates
from cluster.gateway.grpc.schema import PACKAGE, SERVICE, WORK_CALL
from cluster.gateway.grpc.work import Work
from cluster.gateway.interface import Context
from taskq.limits import FRAME_SIZE_MAX

log = structlog.get_logger(__name__)

# Calls under way, those of all clients together. Each worker has one for its stream.
CALL_COUNT_MAX = 4000
FINISH_SECS = 1.0
# A connection that does not greet in this time is closed. Milliseconds.
HANDSHAKE_MS = 10_000
# A client that is gone without a word is noticed within these two. Milliseconds.
PING_MS = 20_000
PING_ANSWER_MS = 10_000


class GrpcInterface:
    """See the module."""

    def __init__(self, context: Context) -> None:
        self._context = context
        api = context.settings.api
        self._server = grpc.aio.server(
            maximum_concurrent_rpcs=CALL_COUNT_MAX,
            options=[
                ("grpc.so_reuseport", 1),
                ("grpc.max_receive_message_length", min(api.body_size_max, FRAME_SIZE_MAX)),
                ("grpc.max_send_message_length", -1),
                ("grpc.max_metadata_size", api.header_size_max),
                ("grpc.max_allowed_incoming_connections", api.max_connections),
                ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
                ("grpc.keepalive_time_ms", PING_MS),
                ("grpc.keepalive_timeout_ms", PING_ANSWER_MS),
                ("grpc.http2.min_ping_interval_without_data_ms", PING_ANSWER_MS),
            ],
        )
        work = Work(context.broker, context.stopping)
        handlers = Calls(context.broker).handlers
        handlers[WORK_CALL.name] = grpc.stream_stream_rpc_method_handler(
            work.serve,
            request_deserializer=class_of(WORK_CALL.request).FromString,
            response_serializer=class_of(WORK_CALL.reply).SerializeToString,
        )
        service = grpc.method_handlers_generic_handler(f"{PACKAGE}.{SERVICE}", handlers)
        self._server.add_generic_rpc_handlers((service,))
        health_pb2_grpc.add_HealthServicer_to_server(Health(context.broker), self._server)
        names = (*filter(None, SERVICES), "grpc.health.v1.Health", reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, self._server, pool=POOL)

    async def start(self) -> None:
        """Serves from now on."""
        certificates = None
        if self._context.certificates is not None:
            certificates = GrpcCertificates(self._context.certificates)
            certificates.watch(self._context.files)
        for address in self._context.settings.grpc:
            try:
                if certificates is None:
                    self._server.add_insecure_port(address)
                else:
                    self._server.add_secure_port(address, certificates.credentials)
            except RuntimeError as error:
                log.error("gRPC is not served", address=address, why=str(error))
        await self._server.start()

    async def stop(self) -> None:
        """Takes nothing new, and answers what is under way."""
        await self._server.stop(FINISH_SECS)

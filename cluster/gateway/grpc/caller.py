"""Who calls: the API key in the metadata, and the address of the client."""

from __future__ import annotations

import asyncio

from cluster.gateway.grpc.relay import Relay, RelayedConnection
from cluster.gateway.grpc.statuses import CallContext
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KEY_LENGTH_MAX, VALID_SECS, KeyCheck, Rights
from taskq.errors import ErrorCode, PermissionDenied, TaskqError

SCHEME = "bearer "


class Callers:
    """Identifies the client of a call. It reads no message."""

    def __init__(self, relay: Relay, keys: KeyCheck) -> None:
        self._relay = relay
        self._keys = keys

    def connection_of(self, context: CallContext) -> RelayedConnection:
        """The connection of a call. Raises PermissionDenied if it bypassed the port."""
        connection = self._relay.connection_of(context.peer())
        if connection is None:
            text = "calls must be sent to the gRPC port (api.grpc_port)"
            raise PermissionDenied(ErrorCode.PERMISSION_DENIED, text)
        return connection

    async def admit(self, context: CallContext) -> tuple[Caller, Rights]:
        """The client of a call, and the rights of its key. Raises what `KeyCheck.check` raises."""
        connection = self.connection_of(context)
        key = ""
        for name, value in context.invocation_metadata() or ():
            if name == "authorization" and str(value).lower().startswith(SCHEME):
                key = str(value)[len(SCHEME) :].strip()
        caller = Caller(key if 0 < len(key) <= KEY_LENGTH_MAX else None, connection.address)
        rights = await self._keys.check(caller)
        connection.is_trusted = True
        return caller, rights

    async def watch(self, caller: Caller) -> None:
        """Raises PermissionDenied within two seconds after the node has revoked the key. A node
        that does not answer ends no stream."""
        while True:
            await asyncio.sleep(VALID_SECS)
            try:
                await self._keys.check(caller)
            except PermissionDenied:
                raise
            except TaskqError:
                continue

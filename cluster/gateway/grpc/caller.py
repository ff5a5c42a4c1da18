"""Identifies and authenticates the client of a gRPC call.

The API key comes from the call's metadata. The client's address comes from the relay, which accepts
the TCP connections on behalf of the gRPC server (see `relay.py`).
"""

import asyncio

from cluster.exposure import PROTECTED_TEXT
from cluster.gateway.grpc.relay import Relay, RelayedConnection
from cluster.gateway.grpc.statuses import CallContext
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KEY_LENGTH_MAX, VALID_SECS, KeyCheck, Rights
from taskq.errors import ErrorCode, PermissionDenied, TaskqError

SCHEME = "bearer "


class Callers:
    """Identifies the client of a call, without reading any of the call's messages."""

    def __init__(self, relay: Relay, keys: KeyCheck) -> None:
        self._relay = relay
        self._keys = keys

    def connection_of(self, context: CallContext) -> RelayedConnection:
        """Returns the client connection that carries a call.

        Raises PermissionDenied if the call bypassed the relay, or if protected mode refuses it.
        """
        connection = self._relay.connection_of(context.peer())
        if connection is None:
            text = "calls must be sent to the gRPC port (api.grpc_port)"
            raise PermissionDenied(ErrorCode.PERMISSION_DENIED, text)
        if connection.is_refused:
            raise PermissionDenied(ErrorCode.PERMISSION_DENIED, PROTECTED_TEXT)
        return connection

    async def admit(self, context: CallContext) -> tuple[Caller, Rights]:
        """Checks the API key of a call, and returns the client and its rights.

        Passes on the errors of `KeyCheck.check`.
        """
        connection = self.connection_of(context)
        key = ""
        for name, value in context.invocation_metadata() or ():
            if name == "authorization" and str(value).lower().startswith(SCHEME):
                key = str(value)[len(SCHEME) :].strip()
        # A key that is empty or too long is treated like a missing key.
        has_key = 0 < len(key) <= KEY_LENGTH_MAX
        caller = Caller(key if has_key else None, connection.address)
        rights = await self._keys.check(caller)
        # The key is valid, so lift the limits for connections that have not authenticated.
        connection.is_trusted = True
        return caller, rights

    async def watch(self, caller: Caller) -> None:
        """Keeps checking the caller's key, and raises PermissionDenied once it is revoked.

        A revocation is noticed within two seconds. Other errors are ignored, so that a stream does
        not end just because the node is unresponsive.
        """
        while True:
            await asyncio.sleep(VALID_SECS)
            try:
                await self._keys.check(caller)
            except PermissionDenied:
                raise
            except TaskqError:
                continue

"""For whom a request is: its API key and its address."""

from __future__ import annotations

from starlette.requests import Request

from cluster.gateway.broker import Caller

# What Hello takes, in characters.
KEY_LENGTH_MAX = 500
# For clients whose header Authorization belongs to a proxy.
KEY_HEADER = "X-API-Key"


def caller_of(request: Request) -> Caller:
    """The client of a request. Credentials that cannot be an API key are those of a proxy, and are
    ignored. `Authorization` takes precedence. The key is not checked yet: see
    `Body.admit`."""
    client = request.client
    host, port = ("", 0) if client is None else (client.host, client.port)
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    bearer = token.strip() if scheme.lower() == "bearer" else ""
    keys = (bearer, request.headers.get(KEY_HEADER, ""))
    return Caller(next((key for key in keys if 0 < len(key) <= KEY_LENGTH_MAX), None), address)

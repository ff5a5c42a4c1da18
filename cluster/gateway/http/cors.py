"""What pages of the sites in `api.cors_origins` may send and read."""

from __future__ import annotations

import re

from starlette.datastructures import Headers
from starlette.responses import Response

from cluster.gateway.http import proxies
from cluster.gateway.http.admission import PAGE_HEADER

_USUAL = ("authorization", "content-type", "idempotency-key", "last-event-id")
_EXPOSED = b"Location, Link, Retry-After, Taskq-Warning"
_NAME = re.compile("[a-z0-9_-]+")
_KEEP_SECS = 600


def preflight(headers: Headers) -> Response:
    """Allows the headers that are asked for, because each tracing library adds its own. Never
    allows those that only the node's own page or a proxy may set."""
    asked = _NAME.findall(headers.get("access-control-request-headers", "").lower())
    names = [one for one in asked if one != PAGE_HEADER and not proxies.HEADERS.fullmatch(one)]
    answer = {
        "Access-Control-Allow-Methods": "GET, POST, PUT, DELETE",
        "Access-Control-Allow-Headers": ", ".join(dict.fromkeys([*_USUAL, *names])),
        "Access-Control-Max-Age": str(_KEEP_SECS),
    }
    return Response(status_code=204, headers=answer)


def answer_headers(allowed: str | None) -> list[tuple[bytes, bytes]]:
    """Headers of every answer. `allowed`: the origin of a page that may read it."""
    found = [(b"vary", b"Origin")]
    if allowed is not None:
        found += [
            (b"access-control-allow-origin", allowed.encode("latin-1")),
            (b"access-control-expose-headers", _EXPOSED),
        ]
    return found

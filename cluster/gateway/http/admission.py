"""Which HTTP requests may come in at all: other web sites must not act through a user's browser.

A browser sends a page's requests to any address, also to a node on the user's own machine. Three
signs give such a request away:

- `Origin`: the page is of another site. Allowed are sites in `api.cors_origins`.
- `Sec-Fetch-Site: cross-site`: the same, from requests without an origin, such as those of images.
- `Host`: a public name that leads to a private address (DNS rebinding). Then the browser takes the
  page and the node for one site. If keys are needed, this does no harm: the page has none.

A proxy may replace `Host`, so that the node's own page seems to be of another origin. That page is
known by `Sec-Fetch-Site: same-origin`. Browsers leave this out over plain HTTP, so the page also
repeats its origin in the header `Taskq-Page`, which the port allows to no other origin.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Iterable

from starlette.datastructures import Headers
from starlette.responses import Response

from cluster.gateway.http.caller import PROXY_HEADERS
from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

# No public name ends so (RFC 2606, 6761, 6762 and 8375, and what private networks use).
PRIVATE_ENDINGS = (
    *("localhost", "local", "internal", "home.arpa", "test", "lan", "svc", "invalid"),
)
PAGE_HEADER = "taskq-page"
# Browsers ask for the page's modules with an origin, and with no header of the page's choice.
_MODULE = re.compile(r"/page/[0-9a-f]+(/[\w-]+)+\.js")
_CORS_REQUEST_HEADERS = ("authorization", "content-type", "idempotency-key", "last-event-id")
_CORS_EXPOSED_HEADERS = b"Location, Link, Retry-After, Taskq-Warning"
_HEADER_NAME = re.compile("[a-z0-9_-]+")
_PREFLIGHT_SECS = 600


class OriginCheck:
    """Refuses requests that a browser sends for another web site.

    `names` are the public host names under which clients may reach the port; None allows any.
    `origins` are the sites that are allowed all the same: `preflight` and `cors_headers` tell
    their browsers what they may send and read (CORS).
    """

    def __init__(self, names: Iterable[str] | None, origins: Iterable[str]) -> None:
        self._any_name = names is None
        self._names = {socket.gethostname().lower(), *(name.lower() for name in names or ())}
        self.allowed = frozenset(origins)

    def check(
        self, scheme: str, headers: Headers, path: str = "", forwarded_host: str = ""
    ) -> None:
        """Raises Problem if the request must not come in."""
        host = headers.get("host", "").lower()
        self._check_name(host)
        origin = headers.get("origin")
        if origin is not None:
            if origin in self.allowed or _MODULE.fullmatch(path):
                return
            own = origin in (f"{scheme}://{host}", f"{scheme}://{forwarded_host}")
            if not own and not _is_of_own_page(origin, headers):
                raise _denied("this origin is not allowed (api.cors_origins)")
            self._check_name(origin.partition("://")[2])
        elif (
            headers.get("sec-fetch-site") == "cross-site"
            and headers.get("sec-fetch-mode") != "navigate"
        ):
            raise _denied("cross-site requests are not allowed")

    def _check_name(self, host: str) -> None:
        if not self._any_name and not self._is_ours(host):
            raise _denied(
                "this host name is not allowed: add it to api.host_names, or use the IP address"
            )

    def _is_ours(self, host: str) -> bool:
        name = _without_port(host)
        if "." not in name or name in self._names or _is_address(name):
            return True
        return name.rstrip(".").endswith(tuple(f".{ending}" for ending in PRIVATE_ENDINGS))


def _denied(text: str) -> Problem:
    return Problem(403, ErrorCode.PERMISSION_DENIED, text)


def _is_of_own_page(origin: str, headers: Headers) -> bool:
    if not origin.startswith(("http://", "https://")):
        return False
    site = headers.get("sec-fetch-site")
    return headers.get(PAGE_HEADER) == origin if site is None else site == "same-origin"


def _without_port(host: str) -> str:
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0]


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def preflight(headers: Headers) -> Response:
    """Allows the headers that are asked for, because each tracing library adds its own. Never
    allows those that only the node's own page or a proxy may set."""
    asked = _HEADER_NAME.findall(headers.get("access-control-request-headers", "").lower())
    names = [one for one in asked if one != PAGE_HEADER and not PROXY_HEADERS.fullmatch(one)]
    answer = {
        "Access-Control-Allow-Methods": "GET, POST, PUT, DELETE",
        "Access-Control-Allow-Headers": ", ".join(dict.fromkeys([*_CORS_REQUEST_HEADERS, *names])),
        "Access-Control-Max-Age": str(_PREFLIGHT_SECS),
    }
    return Response(status_code=204, headers=answer)


def cors_headers(allowed: str | None) -> list[tuple[bytes, bytes]]:
    """Headers of every answer. `allowed`: the origin of a page that may read it."""
    found = [(b"vary", b"Origin")]
    if allowed is not None:
        found += [
            (b"access-control-allow-origin", allowed.encode("latin-1")),
            (b"access-control-expose-headers", _CORS_EXPOSED_HEADERS),
        ]
    return found

"""Refuses HTTP requests that another web site sends through a user's browser.

A web page can send requests to any address, including a node on the user's own machine. Three
headers reveal such a request:

- `Origin` names another site. Only the sites in `api.cors_origins` are allowed.
- `Sec-Fetch-Site` is `cross-site`. This covers requests without an origin, such as for images.
  Following a link from another site (`Sec-Fetch-Mode: navigate`) is allowed.
- `Host` is an unknown public name, as after DNS rebinding (see `cluster/exposure.py`). That attack
  fails if the node requires API keys, because the attacker's page has no key.

A proxy may replace `Host`, which makes the node's own web UI look like another origin. The web UI
is then recognized by `Sec-Fetch-Site: same-origin`. Browsers omit that header over plain HTTP, so
the web UI also sends its origin in the header `Taskq-Page`. Another site cannot forge `Taskq-Page`,
because the CORS rules in this module never allow that header.
"""

import re
from collections.abc import Iterable

from starlette.datastructures import Headers
from starlette.responses import Response

from cluster.exposure import FOREIGN_NAME_TEXT, HostNames
from cluster.gateway.http.caller import PROXY_HEADERS
from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

PAGE_HEADER = "taskq-page"
# The paths of the web UI's JavaScript modules. They are exempt from the origin check, because
# browsers request modules with `Origin` but without `Taskq-Page`.
_MODULE = re.compile(r"/page/[0-9a-f]+(/[\w-]+)+\.js")
_CORS_REQUEST_HEADERS = ("authorization", "content-type", "idempotency-key", "last-event-id")
_CORS_EXPOSED_HEADERS = b"Location, Link, Retry-After, Taskq-Warning"
_HEADER_NAME = re.compile("[a-z0-9_-]+")
_PREFLIGHT_SECS = 600


class OriginCheck:
    """Refuses requests that a browser sends on behalf of another web site.

    - `names`: the public host names under which clients may reach the port. None allows any name.
    - `origins`: the other sites that may send requests (CORS).
    """

    def __init__(self, names: Iterable[str] | None, origins: Iterable[str]) -> None:
        self._names = None if names is None else HostNames(names)
        self.allowed = frozenset(origins)

    def check(
        self, scheme: str, headers: Headers, path: str = "", forwarded_host: str = ""
    ) -> None:
        """Raises Problem if the request's host name or origin is not allowed."""
        host = headers.get("host", "").lower()
        self._check_name(host)
        origin = headers.get("origin")
        if origin is not None:
            if origin in self.allowed or _MODULE.fullmatch(path):
                return
            is_same_origin = origin in (f"{scheme}://{host}", f"{scheme}://{forwarded_host}")
            if not is_same_origin and not _is_from_web_ui(origin, headers):
                raise _denied("this origin is not allowed (api.cors_origins)")
            origin_host = origin.partition("://")[2]
            self._check_name(origin_host)
        elif (
            headers.get("sec-fetch-site") == "cross-site"
            and headers.get("sec-fetch-mode") != "navigate"
        ):
            raise _denied("cross-site requests are not allowed")

    def _check_name(self, host: str) -> None:
        if self._names is not None and host not in self._names:
            raise _denied(FOREIGN_NAME_TEXT)


def _denied(text: str) -> Problem:
    return Problem(403, ErrorCode.PERMISSION_DENIED, text)


def _is_from_web_ui(origin: str, headers: Headers) -> bool:
    """Returns whether the headers prove that the node's own web UI sent the request."""
    if not origin.startswith(("http://", "https://")):
        return False
    site = headers.get("sec-fetch-site")
    if site is None:
        return headers.get(PAGE_HEADER) == origin
    return site == "same-origin"


def preflight(headers: Headers) -> Response:
    """Returns the response to a CORS preflight request.

    The response allows whichever headers the browser asks for, because a fixed list could not cover
    every tracing library. The exceptions are the headers that only the web UI or a proxy may set.
    """
    requested = _HEADER_NAME.findall(headers.get("access-control-request-headers", "").lower())
    names = [
        name for name in requested if name != PAGE_HEADER and not PROXY_HEADERS.fullmatch(name)
    ]
    response_headers = {
        "Access-Control-Allow-Methods": "GET, POST, PUT, DELETE",
        "Access-Control-Allow-Headers": ", ".join(dict.fromkeys([*_CORS_REQUEST_HEADERS, *names])),
        "Access-Control-Max-Age": str(_PREFLIGHT_SECS),
    }
    return Response(status_code=204, headers=response_headers)


def cors_headers(allowed: str | None) -> list[tuple[bytes, bytes]]:
    """Returns the CORS headers for a response.

    `allowed` is the origin that may read the response, or None if no other origin may.
    """
    headers = [(b"vary", b"Origin")]
    if allowed is not None:
        headers += [
            (b"access-control-allow-origin", allowed.encode("latin-1")),
            (b"access-control-expose-headers", _CORS_EXPOSED_HEADERS),
        ]
    return headers

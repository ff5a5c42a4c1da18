"""Which HTTP requests may come in at all: other web sites must not act through a user's browser.

A browser sends a page's requests to any address, also to a node on the user's own machine. Three
signs give such a request away:

- `Origin`: the page is of another site. Allowed are sites in `api.cors_origins`.
- `Sec-Fetch-Site: cross-site`: the same, from requests without an origin, such as those of images.
- `Host`: a public name that leads to a private address (DNS rebinding). Then the browser takes the
  page and the node for one site. If keys are needed, this does no harm: the page has none.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable

from starlette.datastructures import Headers

from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

# No public name ends so (RFC 2606, 6761, 6762 and 8375, and what private networks use).
PRIVATE_ENDINGS = (
    *("localhost", "local", "internal", "home.arpa", "test", "lan", "svc", "invalid"),
)


class Admission:
    """See the module. `names`: under which clients reach the port; None: under any."""

    def __init__(self, names: Iterable[str] | None, origins: Iterable[str]) -> None:
        self._any_name = names is None
        self._names = {socket.gethostname().lower(), *(name.lower() for name in names or ())}
        self.origins = frozenset(origins)

    def check(self, scheme: str, headers: Headers) -> None:
        """Raises Problem if the request must not come in."""
        host = headers.get("host", "").lower()
        if not self._any_name and not self._is_ours(host):
            self._refuse(
                "this host name is not allowed: add it to api.host_names, or use the IP address"
            )
        origin = headers.get("origin")
        if origin is not None:
            if origin != f"{scheme}://{host}" and origin not in self.origins:
                self._refuse("this origin is not allowed (api.cors_origins)")
        elif (
            headers.get("sec-fetch-site") == "cross-site"
            and headers.get("sec-fetch-mode") != "navigate"
        ):
            self._refuse("cross-site requests are not allowed")

    def _refuse(self, text: str) -> None:
        raise Problem(403, ErrorCode.PERMISSION_DENIED, text)

    def _is_ours(self, host: str) -> bool:
        name = _without_port(host)
        if "." not in name or name in self._names or _is_address(name):
            return True
        return name.rstrip(".").endswith(tuple(f".{ending}" for ending in PRIVATE_ENDINGS))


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

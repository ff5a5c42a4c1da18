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

from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

# No public name ends so (RFC 2606, 6761, 6762 and 8375, and what private networks use).
PRIVATE_ENDINGS = (
    *("localhost", "local", "internal", "home.arpa", "test", "lan", "svc", "invalid"),
)
PAGE_HEADER = "taskq-page"
# Browsers ask for the page's modules with an origin, and with no header of the page's choice.
_MODULE = re.compile(r"/page/[0-9a-f]+(/[\w-]+)+\.js")


class Admission:
    """See the module. `names`: under which clients reach the port; None: under any."""

    def __init__(self, names: Iterable[str] | None, origins: Iterable[str]) -> None:
        self._any_name = names is None
        self._names = {socket.gethostname().lower(), *(name.lower() for name in names or ())}
        self.origins = frozenset(origins)

    def check(
        self, scheme: str, headers: Headers, path: str = "", forwarded_host: str = ""
    ) -> None:
        """Raises Problem if the request must not come in."""
        host = headers.get("host", "").lower()
        self._check_name(host)
        origin = headers.get("origin")
        if origin is not None:
            if origin in self.origins or _MODULE.fullmatch(path):
                return
            own = origin in (f"{scheme}://{host}", f"{scheme}://{forwarded_host}")
            if not own and not _is_of_own_page(origin, headers):
                self._refuse("this origin is not allowed (api.cors_origins)")
            self._check_name(origin.partition("://")[2])
        elif (
            headers.get("sec-fetch-site") == "cross-site"
            and headers.get("sec-fetch-mode") != "navigate"
        ):
            self._refuse("cross-site requests are not allowed")

    def _check_name(self, host: str) -> None:
        if not self._any_name and not self._is_ours(host):
            self._refuse(
                "this host name is not allowed: add it to api.host_names, or use the IP address"
            )

    def _refuse(self, text: str) -> None:
        raise Problem(403, ErrorCode.PERMISSION_DENIED, text)

    def _is_ours(self, host: str) -> bool:
        name = _without_port(host)
        if "." not in name or name in self._names or _is_address(name):
            return True
        return name.rstrip(".").endswith(tuple(f".{ending}" for ending in PRIVATE_ENDINGS))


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

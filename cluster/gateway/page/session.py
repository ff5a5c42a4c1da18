"""Who looks at the page: the API key, sealed into a cookie.

    log in   key --the node takes it--> sealed --> cookie (HttpOnly, SameSite=Strict)
    request  cookie --> key --> the node, which checks it anew

Nothing is kept here, and every node opens what another one has sealed: the page goes on through any
of them. A key that is revoked is refused by the node at once, whatever the cookie says.

Other web sites cannot use the cookie. A browser sends it with requests of the same site alone, and
to that belong other ports of the same host. So each request needs the header `Taskq-Page`, too:
pages of other origins cannot set it, because the port allows it to none of them.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Sequence
from hashlib import sha256

from cryptography.fernet import Fernet, InvalidToken, MultiFernet
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.broker import Caller
from cluster.gateway.http.caller import KEY_LENGTH_MAX, caller_of
from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

HEADER = "taskq-page"
PATH = "/page"
# A working day. Then the key is asked for again.
LIFE_SECS = 12 * 3600


class Sessions:
    """See the module. `secrets`: the same on all nodes; the first one seals, each one opens."""

    def __init__(self, secrets: Sequence[str], *, auth_enabled: bool) -> None:
        self._auth_enabled = auth_enabled
        digests = [sha256(f"taskq page {secret}".encode()).digest() for secret in secrets]
        self._seal = MultiFernet([Fernet(urlsafe_b64encode(digest)) for digest in digests])
        # Browsers share cookies between the ports of a host, where another cluster may be.
        self.cookie = f"taskq-{sha256(digests[-1]).hexdigest()[:8]}"

    def caller_of_anybody(self, request: Request) -> Caller:
        """Whoever is at the browser. Raises Problem if it is another site's page."""
        if HEADER not in request.headers:
            text = (
                "this URL is for the web page, which sends the header Taskq-Page; programs must"
                " use /v1"
            )
            raise Problem(403, ErrorCode.PERMISSION_DENIED, text)
        return caller_of(request)

    def caller(self, request: Request) -> Caller:
        """The person who is logged in. Raises Problem if nobody is."""
        caller = self.caller_of_anybody(request)
        if not self._auth_enabled or caller.key is not None:
            return caller
        sealed = request.cookies.get(self.cookie, "")
        try:
            key = self._seal.decrypt(sealed, ttl=LIFE_SECS).decode()
        except InvalidToken:
            raise Problem(401, ErrorCode.UNAUTHENTICATED, "log in with an API key") from None
        return caller._replace(key=key)

    def begin(self, response: Response, key: str, *, secure: bool) -> None:
        """Puts the cookie into an answer. `secure`: the browser came over TLS."""
        self._set(response, self._seal.encrypt(key.encode()).decode(), LIFE_SECS, secure)

    def end(self, response: Response, *, secure: bool) -> None:
        """Takes the cookie away."""
        self._set(response, "", 0, secure)

    def _set(self, response: Response, value: str, secs: int, secure: bool) -> None:
        response.set_cookie(
            self.cookie, value, secs, path=PATH, secure=secure, httponly=True, samesite="strict"
        )


def key_of(value: object) -> str:
    """A key as somebody typed it. Raises Problem if it can be none."""
    key = value.strip() if isinstance(value, str) else ""
    if not key or len(key) > KEY_LENGTH_MAX or not key.isprintable():
        text = f"an API key must be 1 to {KEY_LENGTH_MAX} characters long"
        raise Problem(400, ErrorCode.INVALID_REQUEST, text)
    return key

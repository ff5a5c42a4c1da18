"""Who looks at the page: the API key, sealed into a cookie.

    log in   key --the node takes it--> sealed --> cookie (HttpOnly, SameSite=Strict)
    request  cookie --> key --> the node, which checks it anew

Nothing is kept here, and every node that has the key opens what another one has sealed: the page
goes on through any of them. The cookie has no path, so a browser gives it that of the page's
requests, also under the sub-path of a proxy.

Other web sites cannot use the cookie. A browser sends it with requests of the same site alone, and
to that belong other ports of the same host. So each request needs the header `Taskq-Page`, too:
pages of other origins cannot set it, because the port allows it to none of them.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256

from cryptography.fernet import Fernet, InvalidToken
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.admission import PAGE_HEADER
from cluster.gateway.http.body import body_of
from cluster.gateway.http.caller import caller_of
from cluster.gateway.http.problem import BadRequest, Problem
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KEY_LENGTH_MAX
from cluster.gateway.upstream.login_secrets import secret_of
from cluster.gateway.upstream.memory import ROOM_WAIT_SECS
from taskq.errors import ErrorCode
from taskq.limits import MIB

# A working day. Then the key is asked for again.
LIFE_SECS = 12 * 3600
# A view or a search is made of many replies. It counts as this large until it is made.
VIEW_SIZE = 8 * MIB


class Logins:
    """Seals and opens the cookies. `secrets` returns one for each API key that the node has now."""

    def __init__(self, secrets: Callable[[], Sequence[bytes]], *, auth_enabled: bool) -> None:
        self._secrets = secrets
        self._auth_enabled = auth_enabled

    def caller_of_anybody(self, request: Request) -> Caller:
        """Whoever is at the browser. Raises Problem if it is another site's page."""
        if PAGE_HEADER not in request.headers:
            text = (
                "this URL is for the web page, which sends the header Taskq-Page; programs must"
                " use /v1"
            )
            raise Problem(403, ErrorCode.PERMISSION_DENIED, text)
        return caller_of(request)

    async def admit(self, request: Request) -> Caller:
        """As `caller`, if the node still accepts the key, once there is room for the answer.
        Raises as `Body.admit` and `Reservation.wait` do."""
        caller = self.caller(request)
        body = body_of(request)
        await body.admit(caller)
        if request.method != "POST":
            await body.answer.room.wait(VIEW_SIZE, ROOM_WAIT_SECS)
        return caller

    def caller(self, request: Request) -> Caller:
        """The person who is logged in. Raises Problem if nobody is. The cookie takes precedence
        over a header, which may be a proxy's."""
        caller = self.caller_of_anybody(request)
        if not self._auth_enabled:
            return caller
        for name, secret in self._cookies(request).items():
            with suppress(InvalidToken, ValueError):
                key = _seal(secret).decrypt(request.cookies[name], ttl=LIFE_SECS).decode()
                return caller._replace(key=key)
        if caller.key is None:
            raise Problem(401, ErrorCode.UNAUTHENTICATED, "log in with an API key")
        return caller

    def begin(self, request: Request, response: Response, key: str) -> None:
        """Puts the cookie into an answer, in place of any earlier login."""
        secret = secret_of(key)
        for name in self._cookies(request).keys() - {_name(secret)}:
            _set(request, response, name, "", 0)
        sealed = _seal(secret).encrypt(key.encode()).decode()
        _set(request, response, _name(secret), sealed, LIFE_SECS)

    def end(self, request: Request, response: Response) -> None:
        """Takes the cookie away."""
        for name in self._cookies(request):
            _set(request, response, name, "", 0)

    def _cookies(self, request: Request) -> dict[str, bytes]:
        """The request's cookies that are for keys of this node, each with its secret. Browsers
        share cookies between the ports of a host, where another cluster may be."""
        sent = request.cookies
        return {_name(one): one for one in self._secrets() if _name(one) in sent} if sent else {}


def _name(secret: bytes) -> str:
    return f"taskq-{secret[:6].hex()}"


def _seal(secret: bytes) -> Fernet:
    return Fernet(urlsafe_b64encode(sha256(secret).digest()))


def _set(request: Request, response: Response, name: str, value: str, secs: int) -> None:
    # A proxy that ends TLS may not say so, but the browser does.
    secure = request.scope["scheme"] == "https" or "https://" in request.headers.get("origin", "")
    response.set_cookie(
        name, value, secs, path=None, secure=secure, httponly=True, samesite="strict"
    )


def key_of(value: object) -> str:
    """A key as somebody typed it. Raises Problem if it can be none."""
    key = value.strip() if isinstance(value, str) else ""
    if not key or len(key) > KEY_LENGTH_MAX or not key.isprintable():
        raise BadRequest(f"an API key must be 1 to {KEY_LENGTH_MAX} characters long")
    return key

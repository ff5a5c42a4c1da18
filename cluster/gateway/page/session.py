"""Handles logins to the web UI, by storing the user's API key in an encrypted cookie.

The gateway keeps no session state. It decrypts the cookie for each request, and the node checks the
API key again. The encryption secret is derived from the API key's hash, which the nodes have in
their configuration. A login therefore works on every node that accepts the API key.

The cookie has no `Path`, so the browser derives the path from the URL of the login. That also works
when a proxy adds a path prefix.

The cookie is `HttpOnly` and `SameSite=Strict`, to keep other web sites from using it. That alone is
not enough, because browsers treat all ports of a host as one site. Each request must therefore also
have the header `Taskq-Page`, which the gateway's CORS rules never allow another origin to set.
"""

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

# A login lasts for a long working day. After that, the user must enter the key again.
LIFE_SECS = 12 * 3600
_COOKIE_PREFIX = "taskq-"
# The memory to reserve while a view or a search is built from the node's many replies.
VIEW_SIZE = 8 * MIB


class Logins:
    """Creates, reads and deletes login cookies.

    `secrets` returns the encryption secret for each of the node's current API keys.
    """

    def __init__(self, secrets: Callable[[], Sequence[bytes]], *, auth_enabled: bool) -> None:
        self._secrets = secrets
        self._auth_enabled = auth_enabled

    def anonymous_caller(self, request: Request) -> Caller:
        """Returns the client of a request, without requiring a login.

        Raises Problem if the request does not come from the web UI.
        """
        if PAGE_HEADER not in request.headers:
            text = (
                "this URL is for the web page, which sends the header Taskq-Page; programs must"
                " use /v1"
            )
            raise Problem(403, ErrorCode.PERMISSION_DENIED, text)
        return caller_of(request)

    async def admit(self, request: Request) -> Caller:
        """Returns the logged-in user, after checking the key and reserving memory for the response.

        Passes on the errors of `caller`, `Body.admit`, `check_role` and `Reservation.wait`.
        """
        caller = self.caller(request)
        body = body_of(request)
        rights = await body.admit(caller)
        check_role(rights.role)
        if request.method != "POST":  # a view or a search, rather than an action
            await body.answer.reservation.wait(VIEW_SIZE, ROOM_WAIT_SECS)
        return caller

    def caller(self, request: Request) -> Caller:
        """Returns the logged-in user, or raises Problem if a required login is missing.

        The cookie takes precedence over a key in a header, because that header may be meant for a
        proxy.
        """
        caller = self.anonymous_caller(request)
        if not self._auth_enabled:
            return caller
        for name, secret in self._cookies(request).items():
            with suppress(InvalidToken, ValueError):
                key = _cipher(secret).decrypt(request.cookies[name], ttl=LIFE_SECS).decode()
                return caller._replace(key=key)
        if caller.key is None:
            raise Problem(401, ErrorCode.UNAUTHENTICATED, self._no_login_text(request))
        return caller

    def _no_login_text(self, request: Request) -> str:
        """Explains why a request has no valid login."""
        has_login_cookie = any(name.startswith(_COOKIE_PREFIX) for name in request.cookies)
        if has_login_cookie and not self._cookies(request):
            return (
                "this node does not know the key of your last login. The key was revoked, or"
                " belongs to another cluster"
            )
        return f"log in with an API key. A login lasts {LIFE_SECS // 3600} hours"

    def begin(self, request: Request, response: Response, key: str) -> None:
        """Adds the login cookie for `key` to a response, and deletes any other login cookie."""
        secret = secret_of(key)
        for name in self._cookies(request).keys() - {_cookie_name(secret)}:
            _set_cookie(request, response, name, value="", secs=0)
        encrypted_key = _cipher(secret).encrypt(key.encode()).decode()
        _set_cookie(request, response, _cookie_name(secret), encrypted_key, LIFE_SECS)

    def end(self, request: Request, response: Response) -> None:
        """Makes the response delete the browser's login cookies."""
        for name in self._cookies(request):
            _set_cookie(request, response, name, value="", secs=0)

    def _cookies(self, request: Request) -> dict[str, bytes]:
        """Returns the request's login cookies for this node's keys, as a map from name to secret.

        Other login cookies are ignored. They may belong to another cluster, because browsers share
        cookies between all ports of a host.
        """
        cookies = request.cookies
        if not cookies:
            return {}
        return {
            _cookie_name(secret): secret
            for secret in self._secrets()
            if _cookie_name(secret) in cookies
        }


def check_role(role: str) -> None:
    """Raises Problem if a key of this role cannot use the web UI.

    The status is 401, so that the browser asks for another key.
    """
    if role == "worker":
        text = "this key is for workers. Log in with a viewer, producer or admin key"
        raise Problem(401, ErrorCode.UNAUTHENTICATED, text)


def _cookie_name(secret: bytes) -> str:
    return f"{_COOKIE_PREFIX}{secret[:6].hex()}"


def _cipher(secret: bytes) -> Fernet:
    return Fernet(urlsafe_b64encode(sha256(secret).digest()))


def _set_cookie(request: Request, response: Response, name: str, value: str, secs: int) -> None:
    """Sets a cookie that expires after `secs` seconds.

    A lifetime of 0 deletes the cookie.
    """
    # A proxy that terminates TLS may not forward the scheme, but the browser's origin reveals it.
    secure = request.scope["scheme"] == "https" or "https://" in request.headers.get("origin", "")
    response.set_cookie(
        name, value, secs, path=None, secure=secure, httponly=True, samesite="strict"
    )


def key_of(value: object) -> str:
    """Returns the API key that a user typed, without surrounding whitespace.

    Raises Problem if the value cannot be a key.
    """
    key = value.strip() if isinstance(value, str) else ""
    if not key or len(key) > KEY_LENGTH_MAX or not key.isprintable():
        raise BadRequest(f"an API key must be 1 to {KEY_LENGTH_MAX} characters long")
    return key

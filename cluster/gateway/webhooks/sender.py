"""Makes one attempt to post a webhook to its URL.

The host name is resolved once, and the connection goes to an address that `Guard` has checked.
Changing the DNS record after the check therefore cannot redirect the request. Redirects, proxies
and cookies are not used, and the body of the response is not read.
"""

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import UTC
from email.utils import parsedate_to_datetime
from ipaddress import ip_address

import httpx

from cluster.config.webhooks import Webhooks
from cluster.gateway.webhooks.guard import Destination, Guard
from taskq.client.network.names import Place, look_up
from taskq.client.runtime.shield import shielded
from taskq.messages.webhook_url import Origin

Resolve = Callable[[Origin], Awaitable[Sequence[str]]]

# How many addresses of a host one attempt tries. The timeout is divided among them.
ADDRESS_COUNT_MAX = 4
# A longer `Retry-After` is reduced to this.
RETRY_SECS_MAX = 86_400.0


class NotDelivered(Exception):
    """Raised when an attempt has failed, but a later attempt may succeed."""


class Declined(NotDelivered):
    """Raised when the receiver responds with an error status.

    `retry_secs` is the delay from the response's `Retry-After` header, if there is one.
    """

    def __init__(self, text: str, status: int, retry_secs: float | None) -> None:
        super().__init__(text)
        self.status = status
        self.retry_secs = retry_secs


class Gone(Exception):
    """Raised when the receiver responds with 410 Gone, which rules out further attempts."""


class Resolver:
    """Resolves host names with the system's resolver.

    Concurrent requests for one host share a lookup. Each lookup has its own thread, so a name
    server that hangs does not delay other hosts.
    """

    def __init__(self) -> None:
        self._lookups: dict[str, asyncio.Task[list[Place]]] = {}

    async def __call__(self, origin: Origin) -> list[str]:
        """Returns the IP addresses of the origin's host, in order of preference.

        Raises OSError if the lookup fails.
        """
        host = origin.host
        if host not in self._lookups:
            self._lookups[host] = asyncio.create_task(look_up(host, origin.port))
            self._lookups[host].add_done_callback(lambda _: self._ended(host))
        results = await shielded(self._lookups[host])
        return list(dict.fromkeys(str(socket_address[0]) for _, socket_address in results))

    def _ended(self, host: str) -> None:
        task = self._lookups.pop(host)
        if not task.cancelled():
            task.exception()  # avoids asyncio's warning if no caller is waiting any more


def new_transport() -> httpx.AsyncBaseTransport:
    """Creates an HTTP transport that trusts the system's certificate authorities.

    Connections are not reused. Requests are addressed to IP addresses, so two host names with the
    same address would share a connection. The second name's certificate would then go unchecked.
    """
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
    return httpx.AsyncHTTPTransport(verify=ssl.create_default_context(), limits=limits)


def retry_secs_of(headers: Mapping[str, str], unix_secs: float) -> float | None:
    """Returns the delay that `Retry-After` requests, or None if it is missing or invalid.

    A date in that header refers to the receiver's clock. It is therefore compared with the
    response's `Date`, and with the local time `unix_secs` only if `Date` is missing.
    """
    text = headers.get("retry-after", "").strip()
    if text.isascii() and text.isdigit():
        return min(float(text), RETRY_SECS_MAX)
    until = _unix_secs_of(text)
    if until is None:
        return None
    now = _unix_secs_of(headers.get("date", "")) or unix_secs
    return min(max(until - now, 0.0), RETRY_SECS_MAX)


def _unix_secs_of(date: str) -> float | None:
    try:
        moment = parsedate_to_datetime(date)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    except ValueError, OverflowError:
        return None


class Sender:
    """Posts webhooks to the URLs that `settings` allow, with the configured timeout."""

    def __init__(
        self, settings: Webhooks, resolve: Resolve, transport: httpx.AsyncBaseTransport
    ) -> None:
        self._guard = Guard(settings)
        self._secs = settings.timeout_secs
        self._resolve = resolve
        self._transport = transport

    def origin_of(self, url: str) -> Origin:
        """Returns the scheme, host and port of a URL, or raises NotAllowed."""
        return self._guard.destination(url).origin

    async def post(self, url: str, headers: Mapping[str, str], body: bytes) -> int:
        """Posts `body` to `url`, and returns the 2xx status of the response.

        Raises NotAllowed, Gone or NotDelivered on failure.
        """
        destination = self._guard.destination(url)
        origin = destination.origin
        try:
            async with asyncio.timeout(self._secs):
                response = await self._post_to_any_address(destination, headers, body)
        except TimeoutError, httpx.TimeoutException:
            raise NotDelivered(f"{origin} did not answer within {self._secs:g} s") from None
        except httpx.ProtocolError:
            # Hide the original error. It quotes the response, which everybody who may see the task
            # could then read.
            raise NotDelivered(f"{origin} sent an invalid HTTP response") from None
        except (OSError, httpx.TransportError) as error:
            raise NotDelivered(f"{origin}: {str(error) or 'the connection broke'}") from None
        status = response.status_code
        if httpx.codes.is_success(status):
            return status
        message = f"{origin} answered {status} {httpx.codes.get_reason_phrase(status)}".rstrip()
        if status == httpx.codes.GONE:
            raise Gone(message)
        raise Declined(message, status, retry_secs_of(response.headers, time.time()))

    async def _post_to_any_address(
        self, destination: Destination, headers: Mapping[str, str], body: bytes
    ) -> httpx.Response:
        """Checks all addresses of the host, and posts to the first that accepts a connection."""
        origin = destination.origin
        addresses = await self._resolve(origin)
        for address in addresses:
            self._guard.check(origin, ip_address(address))
        addresses = addresses[:ADDRESS_COUNT_MAX]
        failure: Exception = OSError("the host name has no address")
        for address in addresses:
            # The URL has the checked IP address. The host name is sent in `Host` and used for TLS.
            request = httpx.Request(
                "POST",
                f"{origin._replace(host=address)}{destination.target}",
                headers={**headers, "host": origin.authority, "connection": "close"},
                content=body,
                extensions={
                    "sni_hostname": origin.host,
                    "timeout": {"connect": self._secs / len(addresses)},
                },
            )
            try:
                response = await self._transport.handle_async_request(request)
            except (httpx.ConnectError, httpx.ConnectTimeout) as error:
                failure = error
            else:
                await response.aclose()
                return response
        raise failure

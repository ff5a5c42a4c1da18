"""One attempt to post a body to a URL.

The name is looked up once, and the connection goes to an address that the guard has seen. So a name
that changes its address in between gains nothing. There are no redirects, proxies or cookies, and
the body of the answer is not read.
"""

from __future__ import annotations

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

# Addresses of one host that an attempt tries. They share its time.
ADDRESS_COUNT_MAX = 4
# A longer `Retry-After` counts as this. Seconds.
RETRY_SECS_MAX = 86_400.0


class NotDelivered(Exception):
    """The receiver has not taken it; a later attempt may succeed."""


class Declined(NotDelivered):
    """The receiver has responded with an error. `retry_secs`: what its `Retry-After` asks for."""

    def __init__(self, text: str, status: int, retry_secs: float | None) -> None:
        super().__init__(text)
        self.status = status
        self.retry_secs = retry_secs


class Gone(Exception):
    """The receiver wants no further attempt."""


class Resolver:
    """Asks the system for addresses. Each look-up has a thread of its own and is shared by all who
    wait for that host, so a name server that hangs delays only its own hosts."""

    def __init__(self) -> None:
        self._under_way: dict[str, asyncio.Task[list[Place]]] = {}

    async def __call__(self, origin: Origin) -> list[str]:
        """The best first. Raises OSError."""
        host = origin.host
        if host not in self._under_way:
            self._under_way[host] = asyncio.create_task(look_up(host, origin.port))
            self._under_way[host].add_done_callback(lambda _: self._ended(host))
        places = await shielded(self._under_way[host])
        return list(dict.fromkeys(str(place[0]) for _, place in places))

    def _ended(self, host: str) -> None:
        task = self._under_way.pop(host)
        if not task.cancelled():
            task.exception()  # retrieved here, in case all who waited have given up


def new_transport() -> httpx.AsyncBaseTransport:
    """Trusts the system's authorities. Keeps no connection: the pool knows them by address, and
    would use one for another host whose certificate it has never seen."""
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
    return httpx.AsyncHTTPTransport(verify=ssl.create_default_context(), limits=limits)


def retry_secs_of(headers: Mapping[str, str], unix_secs: float) -> float | None:
    """What `Retry-After` asks for; None if it is missing or invalid. A date is by the receiver's
    clock, so it is compared with the response's `Date` if there is one."""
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
    except (ValueError, OverflowError):
        return None


class Sender:
    """Posts to the URLs that `settings` allow, within their time-out."""

    def __init__(
        self, settings: Webhooks, resolve: Resolve, transport: httpx.AsyncBaseTransport
    ) -> None:
        self._guard = Guard(settings)
        self._secs = settings.timeout_secs
        self._resolve = resolve
        self._transport = transport

    def origin_of(self, url: str) -> Origin:
        """Where a URL leads. Raises NotAllowed."""
        return self._guard.destination(url).origin

    async def post(self, url: str, headers: Mapping[str, str], body: bytes) -> int:
        """The status, 200 to 299. Raises NotAllowed, Gone or NotDelivered."""
        destination = self._guard.destination(url)
        origin = destination.origin
        try:
            async with asyncio.timeout(self._secs):
                response = await self._to_any_address(destination, headers, body)
        except (TimeoutError, httpx.TimeoutException):
            raise NotDelivered(f"{origin} did not answer within {self._secs:g} s") from None
        except httpx.ProtocolError:
            # Its text would quote what was answered, to everybody who may see the task.
            raise NotDelivered(f"{origin} sent an invalid HTTP response") from None
        except (OSError, httpx.TransportError) as error:
            raise NotDelivered(f"{origin}: {str(error) or 'the connection broke'}") from None
        status = response.status_code
        if httpx.codes.is_success(status):
            return status
        said = f"{origin} answered {status} {httpx.codes.get_reason_phrase(status)}".rstrip()
        if status == httpx.codes.GONE:
            raise Gone(said)
        raise Declined(said, status, retry_secs_of(response.headers, time.time()))

    async def _to_any_address(
        self, destination: Destination, headers: Mapping[str, str], body: bytes
    ) -> httpx.Response:
        origin = destination.origin
        addresses = await self._resolve(origin)
        for address in addresses:
            self._guard.check(origin, ip_address(address))
        addresses = addresses[:ADDRESS_COUNT_MAX]
        failure: Exception = OSError("the host name has no address")
        for address in addresses:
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

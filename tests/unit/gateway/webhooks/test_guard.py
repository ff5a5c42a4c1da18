"""Where webhooks may go. Nothing here has a socket: resolver and transport are fakes."""

from collections.abc import Callable
from ipaddress import ip_address

import httpx
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.config import ConfigError, load_config
from cluster.config.webhooks import Webhooks
from cluster.gateway.webhooks.guard import Guard
from cluster.gateway.webhooks.sender import Gone, NotDelivered, Sender
from taskq.messages.webhook_url import NotAllowed, Origin

SETTINGS = Webhooks(allowed_hosts="hooks.example, *.shop.example:8443, http://Old.Example/")
ANYWHERE = Guard(Webhooks(allowed_hosts="*"))
HOOKS = Origin.parse("https://hooks.example")
PUBLIC, PUBLIC_IPV6 = "93.184.216.34", "2606:2800:220:1::1"
PRIVATE = """127.0.0.1 127.9.9.9 0.1.2.3 10.0.0.1 172.16.0.1 192.168.1.1 100.64.0.1 192.0.0.192
198.18.0.1 240.0.0.1 255.255.255.255 ::1 fc00::1 fec0::1 ::10.0.0.1 ::ffff:127.0.0.1
64:ff9b::10.0.0.1 64:ff9b:1::1 2002:a00:1:: 2001::1"""
NEVER = """169.254.169.254 ::ffff:169.254.169.254 64:ff9b::169.254.169.254 fe80::1%eth0 0.0.0.0 ::
224.0.0.1 ff0e::1 fd00:ec2::254 168.63.129.16 100.100.100.200"""


@pytest.mark.parametrize(
    ("url", "sent"),
    [
        ("https://hooks.example", "https://hooks.example/"),
        ("HTTPS://Hooks.Example.:443/A?b=%2F#c", "https://hooks.example/A?b=%2F"),
        ("https://hooks.example?to=a@b", "https://hooks.example/?to=a@b"),
        ("https://a.b.shop.example:8443/ä b", "https://a.b.shop.example:8443/%C3%A4%20b"),
        ("http://old.example/x", "http://old.example/x"),
    ],
)
def test_urls_that_are_allowed(url: str, sent: str) -> None:
    origin, target = Guard(SETTINGS).destination(url)
    assert f"{origin}{target}" == sent


@pytest.mark.parametrize(
    "url",
    [
        "hooks.example/secret",
        "http://hooks.example/secret",
        "ftp://hooks.example/secret",
        "https://hooks.example:444/secret",
        "https://hooks.example:0/",
        "https://hooks.example.other.example/",
        "https://hooks.example:secret@other.example/",
        "https://other.example\\.shop.example:8443/",
        "https://other.example#.shop.example:8443/",
        "https://myshop.example:8443/",
        "https://shop.example:8443/",
        "https://*.shop.example:8443/",
        "https://hooks.example/\r\nHost: other",
    ],
)
def test_urls_that_are_refused(url: str) -> None:
    refusal = Guard(SETTINGS).why_not(url)
    assert refusal
    assert "secret" not in refusal


def test_webhooks_are_off_by_default() -> None:
    assert "webhooks.allowed_hosts" in Guard(Webhooks()).why_not("https://hooks.example")


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "127.1", "0x7f000001", "2130706433", "0177.0.0.1", "[::1]", "１27.0.0.1"]
)
def test_no_spelling_of_a_private_address_is_taken(host: str) -> None:
    assert ANYWHERE.why_not(f"https://{host}/")


@given(st.text())
def test_no_text_raises_or_changes_the_host(text: str) -> None:
    url = f"https://hooks.example{text}"
    if ANYWHERE.why_not(url) is None:
        origin, target = ANYWHERE.destination(url)
        assert httpx.URL(f"{origin}{target}").raw_host.decode() == origin.host


@pytest.mark.parametrize("address", PRIVATE.split() + NEVER.split())
def test_addresses_that_are_not_public(address: str) -> None:
    with pytest.raises(NotAllowed):
        ANYWHERE.check(HOOKS, ip_address(address))


@pytest.mark.parametrize("address", NEVER.split())
def test_addresses_that_no_setting_allows(address: str) -> None:
    with pytest.raises(NotAllowed, match="forbidden"):
        Guard(Webhooks(own_networks="0.0.0.0/0, ::/0")).check(HOOKS, ip_address(address))


def test_own_networks_allow_themselves_alone() -> None:
    guard = Guard(Webhooks(allowed_hosts="*", own_networks="10.20.0.0/24"))
    assert guard.why_not("https://10.20.0.7/") is None
    assert guard.why_not(f"https://[64:ff9b::{PUBLIC}]/") is None
    assert "webhooks.own_networks" in guard.why_not("https://10.20.1.7/")


def fake(answer: Callable[[httpx.Request], httpx.Response], *lookups: list[str]) -> Sender:
    """Each look-up gets the next list of addresses."""
    left = iter(lookups)

    async def resolve(_: Origin) -> list[str]:
        return next(left)

    return Sender(SETTINGS, resolve, httpx.MockTransport(answer))


async def test_only_addresses_that_were_checked_are_called() -> None:
    seen = []

    def answer(request: httpx.Request) -> httpx.Response:
        seen.append(request.url.host)
        assert request.headers["host"] == request.extensions["sni_hostname"] == "hooks.example"
        if request.url.host == PUBLIC_IPV6:
            raise httpx.ConnectError("no route")
        return httpx.Response(204)

    sender = fake(answer, [PUBLIC_IPV6, PUBLIC], [PUBLIC, "10.0.0.1"])
    assert await sender.post("https://hooks.example/", {}, b"") == 204
    with pytest.raises(NotAllowed, match="private"):
        await sender.post("https://hooks.example/", {}, b"")
    assert seen == [PUBLIC_IPV6, PUBLIC]


@pytest.mark.parametrize("status", [307, 404, 410, 503])
async def test_other_answers_are_failures(status: int) -> None:
    sender = fake(lambda _: httpx.Response(status, headers={"location": "/next"}), [PUBLIC])
    with pytest.raises(Gone if status == 410 else NotDelivered, match=f"example answered {status}"):
        await sender.post("https://hooks.example/secret", {}, b"")


@pytest.mark.parametrize(
    ("key", "value", "said"),
    [
        ("allowed_hosts", "*.example.com", "webhooks.secret.*required"),
        ("allowed_hosts", "example.com/done", "expected https://HOST"),
        ("secret", "short", "hidden"),
        ("secret", "whsec_this is not base64 at all!", "hidden"),
        ("own_networks", "office", "a list of networks"),
    ],
)
def test_mistakes_in_the_settings(key: str, value: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        load_config(None, {f"TASKQ_WEBHOOKS__{key.upper()}": value}, {})

"""The cookie of the page: it holds the key, and nobody reads it there."""

from unittest.mock import AsyncMock

import pytest
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.body import SCOPE_NAME
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.session import LIFE_SECS, Logins, key_of
from cluster.gateway.upstream.login_secrets import secret_of

OURS = {"taskq-page": "1"}


def node(*keys: str, auth_enabled: bool = True) -> Logins:
    return Logins(lambda: [secret_of(key) for key in keys], auth_enabled=auth_enabled)


def request(headers: dict[str, str]) -> Request:
    raw = [(name.encode(), value.encode()) for name, value in headers.items()]
    client = ("192.0.2.7", 1234)
    return Request({"type": "http", "scheme": "http", "headers": raw, "client": client})


def cookie_of(sessions: Logins, key: str = "tq_key") -> str:
    response = Response()
    sessions.begin(request({"origin": "https://tasks.example.com"}), response, key)
    said = response.headers["set-cookie"]
    assert key not in said
    assert "Path=" not in said
    for word in ("HttpOnly", "SameSite=strict", "Secure", f"Max-Age={LIFE_SECS}"):
        assert word in said
    return said.partition(";")[0]


def refused(sessions: Logins, headers: dict[str, str]) -> int:
    with pytest.raises(Problem) as caught:
        sessions.caller(request(headers))
    return caught.value.status


def test_a_login_holds_on_every_node_that_has_its_key() -> None:
    sent = {**OURS, "cookie": cookie_of(node("tq_key", "tq_old"))}
    assert node("tq_new", "tq_key").caller(request(sent)) == ("tq_key", "192.0.2.7:1234")
    assert refused(node("tq_old"), sent) == 401


@pytest.mark.parametrize("authorization", ["Basic b3BzOng=", "Bearer of-the-proxy"])
def test_the_credentials_of_a_proxy_do_not_replace_the_login(authorization: str) -> None:
    sent = {**OURS, "cookie": cookie_of(node("tq_key")), "authorization": authorization}
    assert node("tq_key").caller(request(sent)).key == "tq_key"


def test_a_login_ends_the_one_before_but_not_that_of_another_cluster() -> None:
    sessions, response = node("tq_key", "tq_other"), Response()
    before, foreign = cookie_of(sessions), cookie_of(node("tq_far"), "tq_far")
    sessions.begin(request({"cookie": f"{before}; {foreign}"}), response, "tq_other")
    ended, begun = response.headers.getlist("set-cookie")
    assert ended.startswith(f'{before.partition("=")[0]}="";')
    assert sessions.caller(request({**OURS, "cookie": begun.partition(";")[0]})).key == "tq_other"


def test_who_does_not_come_from_the_page_is_refused() -> None:
    sessions = node("tq_key")
    cookie = cookie_of(sessions)
    assert refused(sessions, {"cookie": cookie}) == 403
    assert refused(sessions, OURS) == 401
    for forged in ("forged", "é"):
        assert refused(sessions, {**OURS, "cookie": f"{cookie.partition('=')[0]}={forged}"}) == 401
    # Without keys there is no login, and other sites are still kept out.
    assert refused(node(auth_enabled=False), {}) == 403


@pytest.mark.parametrize("key", [None, 7, "", "  ", "a\nb", "x" * 501])
def test_what_can_be_no_key(key: object) -> None:
    with pytest.raises(Problem):
        key_of(key)


async def test_a_key_for_workers_is_not_admitted_to_an_action() -> None:
    logins = node("tq_key")
    action = request({**OURS, "cookie": cookie_of(logins)})
    body = AsyncMock()
    body.admit.return_value.role = "worker"
    action.scope.update({"method": "POST", SCOPE_NAME: body})
    with pytest.raises(Problem, match="for workers"):
        await logins.admit(action)

"""Requests that a page of another site sends through a user's browser."""

import pytest
from starlette.datastructures import Headers

from cluster.gateway.http.admission import OriginCheck
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.files import FOLDER


def admitted(headers: dict[str, str], names: tuple[str, ...] | None = ()) -> bool:
    admission = OriginCheck(names, ("https://tasks.example.com",))
    try:
        admission.check("http", Headers(headers))
    except Problem as problem:
        assert problem.status == 403
        return False
    return True


@pytest.mark.parametrize(
    "host",
    [
        *("127.0.0.1:8080", "[::1]:8080", "192.168.3.4", "localhost:8080", "taskq"),
        *("taskq.shop.svc:8080", "taskq.shop.svc.cluster.local", "Node1.Local:80"),
    ],
)
def test_names_that_no_public_site_can_have(host: str) -> None:
    assert admitted({"host": host})


def test_a_public_name_may_lead_here_only_if_it_is_known_or_keys_are_needed() -> None:
    for host in ("evil.com:8080", "localhost.evil.com", "127.0.0.1.evil.com", "evil.com."):
        assert not admitted({"host": host})
        assert admitted({"host": host}, names=None)
    assert admitted({"host": "Tasks.Example.com"}, names=("tasks.example.com",))


def test_origins() -> None:
    host = {"host": "127.0.0.1:8080"}
    assert admitted({**host, "origin": "http://127.0.0.1:8080"})
    assert admitted({**host, "origin": "https://tasks.example.com"})
    for origin in ("https://evil.com", "null", "http://127.0.0.1:9000", "https://127.0.0.1:8080"):
        assert not admitted({**host, "origin": origin})


def test_requests_of_images_and_links() -> None:
    host = {"host": "127.0.0.1:8080", "sec-fetch-site": "cross-site"}
    assert not admitted({**host, "sec-fetch-mode": "no-cors"})
    assert admitted({**host, "sec-fetch-mode": "navigate"})


def test_the_own_page_behind_a_proxy_that_replaces_the_host() -> None:
    origin = "http://tasks.example.org"
    sent = {"host": "127.0.0.1:8080", "origin": origin}
    for sign in ({"sec-fetch-site": "same-origin"}, {"taskq-page": origin}):
        assert admitted({**sent, **sign}, names=None)
        assert admitted({**sent, **sign}, names=("tasks.example.org",))
        assert not admitted({**sent, **sign})  # without keys, the name may have been rebound
    for sign in ({}, {"taskq-page": "1"}, {"taskq-page": origin, "sec-fetch-site": "same-site"}):
        assert not admitted({**sent, **sign}, names=None)


def test_every_module_of_the_page_may_be_asked_for_with_any_origin() -> None:
    sent = Headers({"host": "127.0.0.1:8080", "origin": "http://tasks.example.org"})
    modules = list(FOLDER.rglob("*.js"))
    assert modules
    for path in modules:
        OriginCheck(None, ()).check(
            "http", sent, f"/page/01ab/{path.relative_to(FOLDER).as_posix()}"
        )
    with pytest.raises(Problem):
        OriginCheck(None, ()).check("http", sent, "/page/view/overview.js")

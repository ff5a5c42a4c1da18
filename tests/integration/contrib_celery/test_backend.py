"""The result backend. The test plays the workers."""

from typing import Any

import pytest

from cluster.config.groups import Persistence
from taskq import Client, ConnectionFailed
from taskq.testing import Broker
from tests.integration.contrib_celery.programs import PATIENCE, make_app


def member(app: Any, index: int) -> Any:
    from celery.app.task import Context

    body = app.signature("body", task_id="body")
    return Context(id=f"member{index}", group="group", group_index=index, chord=body)


def bodies(connection: Any) -> list[Any]:
    messages = iter(lambda: connection.default_channel.basic_get("celery"), None)
    return [message.payload[0][0] for message in messages]


def test_states_on_the_way_are_told_and_a_success_stays(app: Any) -> None:
    from celery.exceptions import TimeoutError as CeleryTimeout

    backend, seen = app.backend, []
    backend.store_result("id", 1, "PROGRESS")
    with pytest.raises(CeleryTimeout):
        app.AsyncResult("id").get(timeout=0.01)

    def told(meta: dict[str, Any]) -> None:
        seen.append(meta["status"])
        backend.mark_as_done("id", len(seen))

    assert app.AsyncResult("id").get(PATIENCE, on_message=told) == 1
    assert seen == ["PROGRESS", "SUCCESS"]
    backend.mark_as_failure("id", KeyError())
    assert app.AsyncResult("id").result == 1
    app.AsyncResult("id").forget()
    assert app.AsyncResult("id").state == "PENDING"


def test_an_outage_does_not_keep_celery_from_settling_a_message(app, monkeypatch, caplog):
    from celery.exceptions import Reject, TimeLimitExceeded

    def fail(*_):
        raise ConnectionFailed("no node answers")

    monkeypatch.setattr(app.backend, "_store", fail)
    app.backend.mark_as_failure("rejected", Reject())
    assert "rejected could not be stored: no node answers" in caplog.text
    with pytest.raises(ConnectionFailed):
        app.backend.mark_as_failure("slow", TimeLimitExceeded())


def test_a_state_replaces_the_one_before_in_one_request_unless_another_run_has_succeeded(
    app: Any, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = app.backend
    with monkeypatch.context() as patch:
        patch.setattr(backend, "_pair", lambda key: pytest.fail(f"{key} was read"))
        backend.mark_as_started("id")
        backend.store_result("id", 1, "PROGRESS")
    with make_app(url) as other:
        other.backend.mark_as_done("id", 2)
    backend.mark_as_done("id", 3)
    assert app.AsyncResult("id").result == 2


def test_a_failure_at_the_end_of_a_large_group_is_seen_first(app: Any) -> None:
    group = app.GroupResult("group", [app.AsyncResult(f"id{number}") for number in range(250)])
    with pytest.raises(KeyError):
        group.get(PATIENCE, on_interval=lambda: app.backend.mark_as_failure("id249", KeyError()))


def test_a_failed_chord_raises_the_exception_of_its_member(app: Any) -> None:
    app.backend.set_chord_size("group", 1)
    body = app.AsyncResult("body", parent=app.GroupResult("group", [app.AsyncResult("member0")]))

    def fail(*_: Any) -> None:
        app.backend.mark_as_failure("member0", KeyError(), request=member(app, 0))

    with pytest.raises(KeyError):
        body.get(PATIENCE, interval=0, on_interval=fail)
    assert type(body.result).__name__ == "ChordError"


def test_large_results(app: Any) -> None:
    from kombu.exceptions import EncodeError

    for name in "abcdef":
        app.backend.mark_as_done(name, name * 900_000)
    group = app.GroupResult("group", [app.AsyncResult(name) for name in "abcdef"])
    assert [text[0] for text in group.get(PATIENCE)] == list("abcdef")
    with pytest.raises(EncodeError, match="result_size_max"):
        app.backend.mark_as_done("id", "x" * 4_000_000)


def test_a_member_that_runs_twice_counts_once(app: Any, connection: Any) -> None:
    app.backend.set_chord_size("group", 2)
    app.backend.add_to_chord("group", None)
    for index in (10, 10, 2, 2):
        app.backend.on_chord_part_return(member(app, index), "SUCCESS", index)
    assert bodies(connection) == []
    for index in (0, 0, 2):
        app.backend.on_chord_part_return(member(app, index), "SUCCESS", index)
    assert bodies(connection) == [[0, 2, 10]]


def test_a_chord_waits_for_a_member_as_long_as_a_dead_letter_is_kept() -> None:
    days_until_death = 6
    days = days_until_death + Persistence().dead_letter_retention_days
    with Broker() as broker, make_app(broker.url) as app, app.connection_for_read() as connection:
        app.backend.set_chord_size("group", 2)
        app.backend.on_chord_part_return(member(app, 0), "SUCCESS", "early")
        broker.advance(days * 86_400)
        app.backend.on_chord_part_return(member(app, 1), "SUCCESS", "redriven")
        assert bodies(connection) == [["early", "redriven"]]


@pytest.mark.parametrize("step", ["backend.Backend._body_arguments", "backend._Chord.forget"])
def test_the_body_is_sent_once_if_the_last_member_dies_before_or_after_sending_it(
    app: Any, connection: Any, client: Client, prefix: str, step: str
) -> None:
    def die(*_: Any) -> None:
        raise SystemExit

    app.backend.set_chord_size("group", 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"taskq.contrib.celery.{step}", die)
        with pytest.raises(SystemExit):
            app.backend.on_chord_part_return(member(app, 0), "SUCCESS", "first")
    app.backend.on_chord_part_return(member(app, 0), "SUCCESS", "second")
    assert bodies(connection) == [["first"]]
    assert list(client.maps[f"{prefix}.celery.chord.group"].pairs()) == []

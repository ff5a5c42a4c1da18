"""Clients and the command line, against the broker in memory."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from click.testing import CliRunner, Result

import taskq
from taskq.cli.flow import schedules
from taskq.cli.main import cli
from taskq.testing import Broker
from tests.unit.cli.documented import check

START = datetime(2027, 1, 4, tzinfo=UTC)
TICK = taskq.TaskSpec(queue="q", name="tick")


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker(start=START) as made:
        yield made


def test_moved_time_brings_each_run_at_its_own_moment(broker: Broker) -> None:
    client = broker.client()
    times = client.schedules.put("s", TICK, cron="0 9 * * *", timezone="Asia/Kolkata").next(3)
    assert times[0].isoformat() == "2027-01-04T09:00:00+05:30"
    broker.advance(timedelta(days=3))
    assert [task.submitted_at for task in client.tasks()] == times


def test_like_a_dictionary_over_several_pages(broker: Broker) -> None:
    found = broker.client().schedules
    names = [f"s{number:03}" for number in range(120)]
    for name in names:
        found.put(name, TICK, every=60)
    del found["s000"]
    assert list(found) == names[1:]
    assert ("s000" in found, "s001" in found, found.delete("s000")) == (False, True, False)
    assert found.list(queue="other") == []
    with pytest.raises(taskq.NotFound, match="s000"):
        found["s000"].pause()


async def test_a_backfill_is_bounded_and_can_be_repeated(broker: Broker) -> None:
    async with broker.async_client() as client:
        hourly = await client.schedules.put("s", TICK, every=3600)
        with pytest.raises(ValueError, match="more than 1000"):
            await hourly.backfill(START - timedelta(days=365))
        since = START - timedelta(hours=149)
        assert await hourly.backfill(since) == await hourly.backfill(since, START + timedelta(1))
        assert (await hourly.status()).runs == 150


def test_the_task_has_its_terms(broker: Broker) -> None:
    client = broker.client()
    spec = taskq.TaskSpec(queue="q", unique="one", lane="acme", limits=["bank"])
    schedule = client.schedules.put("s", spec, every=60)
    broker.advance(60)
    assert "there is no limit bank" in schedule.status().waits
    client.limits.put("bank", concurrency=1)
    broker.advance(60)
    assert (schedule.status().runs, schedule.status().skipped) == (1, 1)
    assert schedule.trigger().status().terms["lane"] == "acme"


def typed(broker: Broker, line: str) -> Result:
    words = ["schedules", *line.split(), "--url", broker.url, "--request-timeout", "30s"]
    return CliRunner().invoke(cli, words, env={"COLUMNS": "160"})


def document(broker: Broker, line: str) -> Any:
    outcome = typed(broker, f"{line} --json")
    assert outcome.exit_code == 0, outcome.output
    return check(f"schedules {line.split(maxsplit=1)[0]}", json.loads(outcome.stdout))


def test_every_command(broker: Broker) -> None:
    put = document(broker, "put s q tick --cron @daily --timezone europe/berlin --end 2027-01-05")
    assert put["next"] == ["2027-01-04T23:00:00.000Z"]
    assert len(document(broker, "backfill s --since 2027-01-02")["ids"]) == 3
    document(broker, "pause s --note stocktaking")
    triggered = document(broker, "trigger s")["id"]
    assert document(broker, "list")["schedules"] == [document(broker, "show s")]
    assert "stocktaking" in typed(broker, "list").stdout
    document(broker, "resume s")
    shown = typed(broker, "show s").stdout
    assert triggered in shown
    assert "2027-01-05 00:00:00 CET" in shown
    document(broker, "delete s")
    assert "no schedule s" in typed(broker, "delete s").stderr


@pytest.mark.parametrize("options", ["", "--cron daily", "--every 1s --start soon", "--every 1ms"])
def test_mistakes_on_the_command_line(broker: Broker, options: str) -> None:
    assert typed(broker, f"put s q {options}").exit_code == 2


def test_warnings_name_the_line_of_the_caller(broker: Broker) -> None:
    client, app = broker.client(), taskq.App()
    with pytest.warns(UserWarning, match="means") as warned:  # noqa: PT031
        client.schedules.put("s", TICK, cron="*/45 * * * *")
        app.periodic(cron="*/45 * * * *", name="u")(TICK)
    first = warned[0].lineno
    assert [(one.filename, one.lineno - first) for one in warned] == [
        (__file__, line) for line in range(2)
    ]
    assert client.schedules["s"].status().warnings == [str(warned[0].message).partition(": ")[2]]


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("schedules put s q --every 1d --timezone Europe/Berlin", "ignores the timezone"),
        ("block tick --until 1m", ""),
        ("schedules put s q --every PT1M", ""),
    ],
)
def test_warnings_on_the_command_line(line: str, warning: str) -> None:
    with Broker() as broker:
        outcome = CliRunner().invoke(cli, [*line.split(), "--url", broker.url])
    assert (outcome.exit_code, outcome.stderr.count("Warning: ")) == (0, bool(warning))
    assert warning in outcome.stderr


@pytest.mark.parametrize(
    ("timing", "advice"),
    [
        ({"every": "1M"}, "write m for minutes"),
        ({"cron": "@every 1M"}, "write m for minutes"),
        ({"every": 60, "jitter": "1M"}, "write m for minutes"),
        ({"every": 60, "grace": "6 M"}, "write m for minutes"),
        ({"cron": "0 */48 * * *"}, "write every='48h'"),
    ],
)
def test_a_misleading_timing_is_refused(broker: Broker, timing: Any, advice: str) -> None:
    with pytest.raises(ValueError, match=advice):
        broker.client().schedules.put("s", TICK, **timing)
    with pytest.raises(ValueError, match=advice):
        taskq.App().periodic(TICK, name="s", **timing)


def test_a_limit_with_a_capital_m_is_refused(broker: Broker) -> None:
    with pytest.raises(ValueError, match="write m for minutes"):
        broker.client().limits.put("bank", rate="100/M")


@pytest.mark.parametrize(
    "line",
    [
        "schedules put s q --every 1M",
        "schedules put s q --every 1h --ttl 6M",
        "schedules backfill s --since 1M",
        "limits put bank --rate 100/M",
        "block tick --until 1M",
        "tasks --since 1M",
    ],
)
def test_a_capital_m_is_refused_on_the_command_line(broker: Broker, line: str) -> None:
    broker.client().schedules.put("s", TICK, every=3600)
    outcome = CliRunner().invoke(cli, [*line.split(), "--url", broker.url])
    assert outcome.exit_code == 2
    assert "minutes or months" in " ".join(outcome.stderr.split())


def test_dates_are_in_the_zone_that_the_line_names(broker: Broker) -> None:
    words = ["--cron", "TZ=asia/tokyo 0 9 * * SAT-SUN", "--start", "2027-01-09T09:00", "--json"]
    outcome = CliRunner().invoke(cli, ["schedules", "put", "s", "q", *words, "--url", broker.url])
    assert json.loads(outcome.stdout)["next"][:2] == [
        f"2027-01-{d}T00:00:00.000Z" for d in ("09", 10)
    ]


def test_a_rollback_needs_force(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    apps = {version: taskq.App(name="shop", version=version) for version in ("1", "2")}
    for version, app in apps.items():
        app.periodic(TICK, every=60, name=f"of-{version}")
    monkeypatch.setattr(schedules, "load_app", apps.get)
    assert document(broker, "sync 2")["changed"] == ["of-2"]
    older = typed(broker, "sync 1")
    assert (older.exit_code, "from version 2" in older.stdout) == (1, True)
    assert document(broker, "sync 1 --force")["dropped"] == ["of-2"]

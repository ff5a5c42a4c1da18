"""Cron lines and durations as other tools write them: translated, explained, or warned of."""

import re

import pytest

from cluster.config.load import load_config
from cluster.config.mistakes import ConfigError
from taskq.cron.dialects import translate
from taskq.cron.due_times import check_cron
from taskq.cron.schedules import canonical, check_steps, cron_warnings, put_warnings
from taskq.errors import Refusal
from taskq.machine.schedules.admission import admitted
from taskq.machine.schedules.memory import Schedules
from taskq.messages.schedules import PutSchedule
from taskq.text.duration import parse_duration
from taskq.text.rate import parse_new_rate, parse_rate
from tests.unit.server.rig import Rig


def put(cron="", **fields):
    return PutSchedule("s", "q", cron=cron, **fields)


@pytest.mark.parametrize(
    ("line", "cron", "zone"),
    [
        ("0 9 * * SAT-SUN", "0 9 * * SAT,SUN", "UTC"),
        ("0 9 * * fri-mon", "0 9 * * FRI,SAT,SUN,MON", "UTC"),
        ("0 9 * * 6-0", "0 9 * * 6,0", "UTC"),
        ("0 9 * * 7-2", "0 9 * * 0-2", "UTC"),
        ("0 9 * * Monday\u2013Friday", "0 9 * * Mon-Fri", "UTC"),
        ("0 22-2 * NOV-FEB *", "0 22-23,0-2 * 11-12,1-2 *", "UTC"),
        ("0 21-3/2 * * *", "0 21,23,1,3 * * *", "UTC"),
        ("0 9 * * FRIL", "0 9 * * 5L", "UTC"),
        ("15 6 1 * ?", "15 6 1 * *", "UTC"),
        ("15 6 ? * SAT", "15 6 * * SAT", "UTC"),
        ("0 15 10 ? * MON-FRI", "0 15 10 * * MON-FRI", "UTC"),
        ("0 0 12 * * ? *", "0 0 12 * * *", "UTC"),
        ("CRON_TZ=Asia/Tokyo 0 9 * * *", "0 9 * * *", "Asia/Tokyo"),
        ("TZ='Asia/Tokyo' @daily", "@daily", "Asia/Tokyo"),
        ("16 14 * * * America/Detroit", "16 14 * * *", "America/Detroit"),
        ("16 14 * * * CET", "16 14 * * *", "CET"),
        ("cron(0 12 * * ? *)", "0 12 * * *", "UTC"),
        ("cron(0/15 8 ? * 2-6 *)", "0/15 8 * * MON-FRI", "UTC"),
        ("cron(15 10 ? * 6L *)", "15 10 * * 5L", "UTC"),
        ("0 8 ? * 2#1 *", "0 8 * * MON#1", "UTC"),
        ("@quarterly", "0 0 1 1,4,7,10 *", "UTC"),
    ],
)
def test_lines_are_translated(line, cron, zone):
    assert canonical(put(line)) == put(cron, timezone=zone)
    check_cron(cron, zone)
    assert put_warnings(put(line)) == []


@pytest.mark.parametrize(
    "line", ["0 9 * * 5-7", " 0  9 * * sun-sat", "@Daily", "0 0 9 L 2,SEP SAT"]
)
def test_valid_lines_stay_as_they_are(line):
    assert canonical(put(line)) == put(line)


@pytest.mark.parametrize("line", ["@every 1h30m", "rate(90 minutes)", "@every PT90M"])
def test_intervals_become_every(line):
    assert canonical(put(line)) == put(every_ms=5_400_000)


@pytest.mark.parametrize(
    ("written", "advice"),
    [
        (put("@reboot"), "on_process_start"),
        (put("H/15 * * * *"), "jitter"),
        (put("0 H(0-7) * * *"), "jitter"),
        (put("0 0 12 * * ? 2030"), "start and end"),
        (put("cron(0 12 * * ? 2030-2031)"), "start and end"),
        (put("0 9 15W * *"), "L or LW"),
        (put("0 0 9 ? * L"), "5L"),
        (put("0 9 * * * 30"), "'30 0 9 * * *'"),
        (put("0 9 * * MON 0"), "'0 0 9 * * MON'"),
        (put("0 9 * * * root /bin/true"), "without a user"),
        (put("daily"), "'@daily'"),
        (put("*-*-* 02:30:00"), "'30 2 * * *'"),
        (put("Mon..Fri 09:00"), "'0 9 * * MON-FRI'"),
        (put("PT5M"), "every='PT5M'"),
        (put("R/2027-01-01T00:00Z/P1D"), "every='P1D'"),
        (put("every 5 minutes"), "every='5 minutes'"),
        (put("at(2027-01-01T00:00:00)"), "at="),
        (put("@every 1 month"), "@monthly"),
        (put("@every 1ms"), "the interval must be at least 100 ms, not 1ms"),
        (put("@every 1m", every_ms=1000), "exactly one"),
        (put("TZ=Asia/Tokyo @daily", timezone="Europe/Berlin"), "only one"),
    ],
)
def test_refusals_say_what_to_write(written, advice):
    with pytest.raises(ValueError, match=re.escape(advice)):
        canonical(written)


@pytest.mark.parametrize(
    ("weekdays", "stored"),
    [
        ("2", "MON"),
        ("02", "MON"),
        ("2-6", "MON-FRI"),
        ("1,7", "SUN,SAT"),
        ("6-2", "FRI,SAT,SUN,MON"),
        ("2/2", "MON,WED,FRI"),
        ("WED/2,2", "WED,FRI,MON"),
        ("2-6/2", "MON-FRI/2"),
        ("6#3", "FRI#3"),
        ("6L", "5L"),
        ("L", "SAT"),
        ("0-4", "0-4"),
    ],
)
def test_seven_fields_have_the_weekdays_of_quartz(weekdays, stored):
    translated = canonical(put(f"30 0 12 ? * {weekdays} *"))
    assert translated.cron == f"30 0 12 * * {stored}"
    assert canonical(translated) == translated  # the leader reads it once more
    check_cron(translated.cron, "UTC")


def test_the_step_of_named_weekdays_is_not_taken_for_a_second():
    assert not list(cron_warnings("0 0 12 * * MON-FRI/2"))


def test_the_log_has_only_translated_lines():
    rig = Rig()
    rig.peer().ask(put("CRON_TZ=Asia/Tokyo 0 9 ? * SAT-SUN"))
    timing = rig.replica.machine.state.memory(Schedules).by_name["s"].timing
    assert (timing.cron, timing.timezone) == ("0 9 * * SAT,SUN", "Asia/Tokyo")


@pytest.mark.parametrize(
    ("written", "meaning"),
    [
        (put("*/90 * * * *"), "minute 0 of each hour, not every 90 minutes"),
        (put("0-59/90 * * * *"), "every='90m'"),
        (put("*/45 * * * *"), "minute 0 and 45 of each hour"),
        (put("0 */48 * * *"), "every='48h'"),
        (put("0 0 */30 * *"), "day 1 and 31 of each month"),
        (put("0 0 * * */14"), "every='14d'"),
        (put("0 0 1 */18 *"), "month 1 of each year"),
        (put("*/120 * * * * *"), "every='120s'"),
        (put("0 0 9 ? * 2-6"), "2 is Tuesday, not Monday as in Quartz"),
        (put("0 15 10 * * 6L"), "6 is Saturday, not Friday"),
        (put("0 0 9 ? * 1 *"), "1 is Sunday, not Monday"),
        (put("0 0 9 ? * 6L *"), "6 is Friday, not Saturday"),
        (put("30 2 * * * 0"), "If 0 is a second: '0 30 2 * * *'"),
        (put("* * * * * */5"), "If */5 is a second"),
        (put(every_ms=86_400_000, timezone="Europe/Berlin", start_wall_ms=1), "exactly 1 d"),
    ],
)
def test_warnings_say_what_it_means(written, meaning):
    (warning,) = put_warnings(written)
    assert meaning in warning


@pytest.mark.parametrize(
    "cron", ["*/7 */12 */14 */6 */2", "*/60 */24 * */12 *", "0 9 * * 1-5", "0 0 9 * * MON#1"]
)
def test_usual_lines_get_no_warning(cron):
    assert put_warnings(put(cron)) == []


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2w", 1_209_600), ("1 week 1d", 691_200), ("P1W", 604_800), ("P1DT1H1M0.5S", 90_060.5)],
)
def test_weeks_and_iso_8601(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["P1M", "P1Y", "1mo", "2 months", "1y"])
def test_months_and_years_are_no_durations(text):
    with pytest.raises(ValueError, match="30d"):
        parse_duration(text)


@pytest.mark.parametrize("text", ["P", "PT", "P1", "P1H", "PT1D", "P1DT"])
def test_invalid_iso_8601(text):
    with pytest.raises(ValueError, match="1h30m"):
        parse_duration(text)


@pytest.mark.parametrize("text", ["1M", "6 M", "1.5M", "1D30M"])
def test_a_capital_m_is_refused(text):
    with pytest.raises(ValueError, match="minutes or months"):
        parse_duration(text)


@pytest.mark.parametrize("text", ["1m", "0H1M", "PT1M", "1MIN", "60000MS", "1M0S"])
def test_an_m_that_cannot_be_months_is_minutes(text):
    assert parse_duration(text) == 60


@pytest.mark.parametrize("text", ["5/M", "5 per M", "5 PER M"])
def test_a_rate_with_a_capital_m_is_refused_unless_it_is_stored(text):
    assert parse_rate(text) == (5, 60_000)
    with pytest.raises(ValueError, match="minutes or months"):
        parse_new_rate(text)


def test_a_capital_m_is_refused_in_the_configuration():
    with pytest.raises(ConfigError, match="write m for minutes"):
        load_config(None, {}, {"broker.connection_timeout_secs": "1M"})


@pytest.mark.parametrize(
    "cron",
    [
        "*/90 * * * *",
        "0-59/90 * * * *",
        "0 */48 * * *",
        "0 0 */45 * *",
        "0 0 1 JAN/18 *",
        "0 0 * * MON/14",
        "*/120 * * * * *",
    ],
)
def test_the_leader_refuses_a_step_that_is_larger_than_its_field(cron):
    refusal = Rig().peer().ask(put(cron))
    assert "not every" in refusal.message


@pytest.mark.parametrize(
    "cron", ["*/60 */24 */31 */12 */7", "*/45 * * * *", "0 9 */100,1-7 * MON", "@daily", ""]
)
def test_a_step_that_fits_its_field_or_is_in_a_list_is_accepted(cron):
    assert check_steps(cron) is None


def test_a_stored_schedule_with_a_large_step_can_be_declared_again(monkeypatch):
    rig = Rig()
    stored = put("0 */48 * * *")
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr("taskq.machine.schedules.admission.check_steps", print)
        rig.peer().ask(stored)
    state = rig.replica.machine.state
    assert admitted(state, stored, state.wall) == stored
    assert isinstance(admitted(state, stored._replace(name="new"), state.wall), Refusal)


@pytest.mark.parametrize(
    ("line", "advice"), [("0 0 * * MON, TUE", "Remove the space"), ("30 2 * * * 2027", "a year")]
)
def test_a_sixth_field_that_is_no_second(line, advice):
    with pytest.raises(ValueError, match=advice):
        translate(line)

"""Terms, limits, blocks, schedules and maps over REST, and what the metrics say of them."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import httpx
import pytest

from chaos.live.node import LiveNode
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until


class Door:
    def __init__(self, node: LiveNode, client: httpx.Client) -> None:
        self.node = node
        self.client = client

    def __call__(self, line: str, status: int = 200, once: str = "", /, **body: Any) -> Any:
        """The answer to "METHOD path". `once`: an idempotency key."""
        method, path = line.split()
        headers = {"Idempotency-Key": once} if once else {}
        answer = self.client.request(method, f"/v1/{path}", json=body or None, headers=headers)
        assert answer.status_code == status, answer.text
        return answer.json() if answer.content else None

    def metric(self, series: str) -> float:
        page = self.client.get(f"http://{self.node.addresses()['monitoring']}/metrics").text
        return float(page.partition(f"\n{series} ")[2].split()[0])


@pytest.fixture(scope="module")
def ask(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Door]:
    with rest_node(tmp_path_factory.mktemp("flow")) as served:
        yield Door(*served)


@pytest.mark.parametrize(("retries", "expected"), [({}, 0), ({"max_retries": 3}, 3)])
def test_a_release_ends_a_task_that_runs_at_most_once(
    ask: Door, retries: dict[str, int], expected: int
) -> None:
    task_id = ask("POST queues/once/tasks", 201, at_most_once=True, **retries)["task_id"]
    (claimed,) = ask("POST queues/once/claims")["tasks"]
    released = ask(f"POST claims/{claimed['claim']}/release")
    status = ask(f"GET tasks/{task_id}")
    assert claimed["at_most_once"] is True
    assert released["state"] == "dead"
    assert status["reason"].startswith("not run again (at_most_once)")
    assert status["max_retries"] == expected


def test_a_unique_key_makes_one_task(ask: Door) -> None:
    submit = "POST queues/unique/tasks"
    first = ask(submit, 201, unique="sync-7", unique_for=1.5)
    assert ask(submit, unique="sync-7") == {**first, "joined": True}
    terms = ask(f"GET tasks/{first['task_id']}/details")["terms"]
    assert terms == {"unique": "sync-7", "unique_for": 1.5}
    taken = {"unique": "sync-7", "on_conflict": "refuse"}
    assert ask(submit, 409, **taken)["type"] == "ALREADY_EXISTS"
    ask(submit, 409, tasks=[{}, taken], atomic=True)
    assert len(ask("GET tasks?queue=unique")["tasks"]) == 1


def test_a_batch_with_a_refused_task_is_an_error_with_all_answers(ask: Door) -> None:
    ask("PUT queues/small", 204, max_waiting=1)
    for options in ({}, {"tags": ["a"]}):
        ask("POST queues/small/purge")
        problem = ask("POST queues/small/tasks", 422, tasks=[options, options])
        accepted, refused = problem["answers"]
        assert problem["type"] == "BATCH_FAILED"
        assert ask(f"GET tasks/{accepted['task_id']}")["state"] == "ready"
        assert refused["error"]["type"] == "QUEUE_FULL"


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"debounce": 5}, "debounce: requires unique"),
        ({"timeout": 1, "run_timeout": 1}, "run_timeout: is another name for timeout"),
        ({"limits": "openai"}, "limits: must be an array"),
        ({"lane_rate": "1/s"}, "lane_rate: requires lane"),
        ({"lane": "a", "lane_rate": "soon"}, "lane_rate: 'soon' is not a rate"),
        ({"until_end": True}, "until_end: requires lane or limits"),
        ({"total_timeout": 0}, "total_timeout: must be"),
        ({"unique": 7}, "unique: must be a string"),
        ({"lanes": "a"}, "lane, lane_concurrency, limits"),
        ({"delay": 10**400}, "delay: must be a number of seconds"),
    ],
)
def test_a_wrong_term_is_named(ask: Door, given: dict[str, Any], said: str) -> None:
    assert said in ask("POST queues/wrong/tasks", 400, **given)["detail"]


def test_a_limit_holds_tasks_back(ask: Door) -> None:
    ask("PUT limits/openai", 204, rate="500/m", concurrency=1)
    ask("POST queues/limited/tasks", tasks=[{"limits": ["openai"]}] * 3)
    (task,) = ask("POST queues/limited/claims", max_tasks=3)["tasks"]
    (limit,) = ask("GET limits")["limits"]
    assert (limit["rate"], limit["period"], limit["holding"]) == (500, 60, "limit_full")
    assert ask.metric('tq_limit_held_tasks{limit="openai"}') == 2
    ask(f"POST claims/{task['claim']}/pause", limit="openai", pause=3600)
    assert ask.metric('tq_limit_closed{limit="openai"}') == 1
    assert not ask("POST queues/limited/claims")["tasks"]
    ask("POST limits/openai/open", 204)
    assert ask.metric('tq_limit_held_tasks{limit="openai"}') == 0
    (task,) = ask("POST queues/limited/claims")["tasks"]
    assert ask(f"POST claims/{task['claim']}/retry", error="busy", delay=60)["state"] == "retrying"
    ask("DELETE limits/openai", 204)
    assert not ask("GET limits")["limits"]


def test_a_lane_has_a_rate(ask: Door) -> None:
    ask("POST queues/rated/tasks", tasks=[{"lane": "acme", "lane_rate": "2 per hour"}] * 3)
    first, _ = ask("POST queues/rated/claims", max_tasks=3)["tasks"]
    assert ask(f"GET tasks/{first['task_id']}/details")["terms"]["lane_rate"] == "2/h"
    (lane,) = ask("GET lanes?queue=rated")["lanes"]
    assert (lane["rate"], lane["period"], lane["holding"]) == (2, 3600, "lane_rate_used")


def test_a_task_keeps_its_slot_until_it_ends(ask: Door) -> None:
    ordered = {"lane": "ann", "lane_concurrency": 1, "until_end": True}
    first, second = [ask("POST queues/kept/tasks", 201, **ordered)["task_id"] for _ in range(2)]
    (task,) = ask("POST queues/kept/claims", max_tasks=2)["tasks"]
    ask(f"POST claims/{task['claim']}/retry", error="busy", delay=60)
    assert not ask("POST queues/kept/claims")["tasks"]
    details = ask(f"GET tasks/{second}/details")
    assert details["terms"]["until_end"] is True
    assert details["causes"][0]["tasks_ahead"] == [first]


def test_a_total_timeout_ends_a_task(ask: Door) -> None:
    task_id = ask("POST queues/overdue/tasks", 201, total_timeout=0.05)["task_id"]
    until(lambda: ask(f"GET tasks/{task_id}")["state"] == "dead")
    assert ask(f"GET tasks/{task_id}")["reason"] == "total_timeout of 50 ms ran out"
    assert ask(f"GET tasks/{task_id}/details")["terms"] == {"total_timeout": 0.05}


def test_a_lane_is_weighed_and_blocked(ask: Door) -> None:
    ask("PUT lanes/acme%2Feu", 204, weight=3)
    ask("POST blocks", 204, lane="acme/eu", note="unpaid")
    task = ask("POST queues/laned/tasks", 201, lane="acme/eu")
    (lane,) = ask("GET lanes?queue=laned")["lanes"]
    assert (lane["lane"], lane["weight"], lane["holding"]) == ("acme/eu", 3, "blocked")
    (cause,) = ask(f"GET tasks/{task['task_id']}/details")["causes"]
    assert cause["text"] == "Tasks of lane acme/eu are blocked (unpaid)."
    assert ask.metric("tq_blocked_tasks") == ask("GET blocks")["blocks"][0]["waiting"] == 1
    ask("DELETE blocks?lane=acme/eu", 204)
    assert ask("POST queues/laned/claims")["tasks"]


def test_a_schedule_from_put_to_delete(ask: Door) -> None:
    ask("PUT schedules/sync", 204, queue="timed", every=0.1, overlap="queue", args=[7], lane="a")
    (task,) = ask("POST queues/timed/claims", wait=15, lease=600)["tasks"]
    assert task["payload"] == {"args": [7]}
    until(lambda: ask.metric("tq_schedule_late_seconds"), "the next run waits for this one")
    ask("POST schedules/sync/pause", 204, note="stocktaking")
    (listed,) = ask("GET schedules")["schedules"]
    assert (listed["note"], listed["recent"][0]["state"]) == ("stocktaking", "leased")
    assert ask.metric("tq_schedules_paused") == 1
    runs = [ask("POST schedules/sync/trigger", 200, "once") for _ in range(2)]
    assert runs[0]["task_id"] == runs[1]["task_id"]
    assert ask.metric('tq_schedule_due_times_total{outcome="submitted"}') == 2
    ask("DELETE schedules/sync", 204)
    ask("GET schedules/sync", 404)


def test_past_due_times_are_filled_in(ask: Door) -> None:
    assert "cron" in ask("PUT schedules/night", 400, queue="past", cron="at night")["detail"]
    ask("PUT schedules/night", 204, queue="past", cron="30 2 * * *", timezone="Europe/Berlin")
    due = ask("GET schedules/night?since_at=2025-01-01T00:00:00Z&time_count=2")["next_at"]
    assert due == ["2025-01-01T01:30:00Z", "2025-01-02T01:30:00Z"]
    answers = ask("POST schedules/night/backfill", due_at=due)["answers"]
    assert [one["made"] for one in answers] == [True, True]
    problem = ask("POST schedules/night/backfill", 422, due_at=[due[0], "2999-01-01T00:00:00Z"])
    assert [answer["ok"] for answer in problem["answers"]] == [True, False]
    ask("DELETE schedules/night", 204)


def test_lines_of_other_tools_and_warnings(ask: Door) -> None:
    body = {"queue": "past", "cron": "CRON_TZ=Asia/Tokyo */45 9 ? * SAT-SUN"}
    warning = ask.client.put("/v1/schedules/pasted", json=body).headers["Taskq-Warning"]
    shown = ask("GET schedules/pasted")
    assert (shown["cron"], shown["timezone"]) == ("*/45 9 * * SAT,SUN", "Asia/Tokyo")
    assert shown["warnings"] == [warning]
    ask("DELETE schedules/pasted", 204)
    answer = ask.client.put("/v1/limits/monthly", json={"rate": "100/M"})
    assert answer.status_code == 400
    assert "minutes or months" in answer.text
    declared = ask("PUT apps/shop/release", schedules=[{"name": "a", **body}], modules=["shop"])
    assert (declared["changed"], declared["warnings"]) == (["a"], [f"Schedule a: {warning}"])
    assert ask("PUT apps/shop/release", schedules=[], version="2")["dropped"] == ["a"]


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "schedules/s", {"queue": "past", "cron": "@every 1M"}),
        ("PUT", "schedules/s", {"queue": "past", "cron": "0 */48 * * *"}),
        ("POST", "queues/past/tasks", {"lane": "a", "lane_rate": "5/M"}),
        (
            "POST",
            "queues/past/tasks",
            {"name": "taskq.graph", "kwargs": {"parts": [{"name": "a", "delay": "1M"}]}},
        ),
    ],
)
def test_a_misleading_time_is_refused(ask: Door, method: str, path: str, body: object) -> None:
    answer = ask.client.request(method, f"/v1/{path}", json=body)
    assert answer.status_code == 400
    assert "write " in answer.text


@pytest.mark.parametrize("key", ["plain", "a/b ?#%2Fä\n"])
def test_a_key_of_a_map(ask: Door, key: str) -> None:
    path = f"maps/kept/keys/{quote(key, safe='')}"
    assert ask(f"PUT {path}", 400)["detail"] == "value: is required"
    version = ask(f"PUT {path}", value={"a": 1})["version"]
    assert not ask(f"PUT {path}", value=2, if_version=0)["changed"]
    assert ask(f"GET {path}") == {"key": key, "version": version, "value": {"a": 1}}
    assert ask.metric("tq_map_bytes") > 0
    assert ask(f"DELETE {path}")["changed"]
    ask(f"GET {path}", 404)


def test_maps_count_once_and_come_in_pages(ask: Door) -> None:
    assert [ask("POST maps/m/add", 200, once, key="n")["sum"] for once in "aab"] == [1, 1, 2]
    ask("POST maps/m/keys", value_base64="/w==")
    first = ask.client.get("/v1/maps/m/keys?limit=1")
    assert first.json()["pairs"][0]["value_base64"] == "/w=="
    assert ask.client.get(first.links["next"]["url"]).json()["pairs"][0]["value"] == 2
    assert ask("DELETE maps/m")["deleted"] == 2


def test_a_queue_gets_caps_like_its_other_settings(ask: Door) -> None:
    ask("PUT queues/capped", 204, lease=5)
    ask("PUT queues/capped", 204, lane_max_waiting=1)
    before = ask.metric("tq_tasks_delayed")
    ask("POST queues/capped/tasks", 201, lane="acme", delay=86_400)
    assert "lane_max_waiting" in ask("POST queues/capped/tasks", 429, lane="acme")["detail"]
    assert ask.metric("tq_tasks_delayed") == before + 1
    (queue,) = [one for one in ask("GET queues")["queues"] if one["name"] == "capped"]
    assert (queue["lease"], queue["max_waiting"], queue["lane_max_waiting"]) == (5, 0, 1)


def test_a_repeat_must_carry_the_same_variables(ask: Door) -> None:
    for tenant, status in (("1", 201), ("2", 409)):
        ask("POST queues/bills/tasks", status, "bill-17", headers={"taskq-carry-tenant": tenant})

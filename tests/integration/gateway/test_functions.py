"""Published functions on a real node with keys: by REST and from the command line."""

from uuid import uuid4

import pytest

import taskq
from taskq.cli.main import run
from taskq.commands import SubmitTask
from taskq.messages.catalogue import ListFunctions
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.test_callers import auth, bearer
from tests.nodes import serving_node
from tests.unit.catalogue.apps import shop
from tests.waiting import until

pytestmark = pytest.mark.slow

KEYS = {role: (role, "shop*") for role in ("producer", "worker", "viewer")}
KEYS |= {"boss": ("admin", "*"), "other": ("producer", "theirs")}
CALL = "/v1/queues/shop/functions/"
PARCEL = {
    "customer": "A" * 32,
    "day": "2027-01-31",
    "to": {"city": "Ulm"},
    "lines": [],
    "within": 90,
}


@pytest.fixture(scope="module")
def rest(tmp_path_factory):
    """A producer. The worker's app also has a task in a queue that its key does not cover."""
    with rest_node(tmp_path_factory.mktemp("functions"), auth(KEYS)) as (node, client):
        client.headers.update(bearer("producer"))
        client.url = f"taskq://boss@{node.addresses()['broker']}"
        app = shop(client.url.replace("boss", "worker"))
        app.task(name="foreign", queue="theirs")(lambda: None)
        app.task(name="guarded", unique=True, hide_args=True, limits=["db"], max_retries=1)(
            lambda: 1
        )
        app.worker_queues = lambda: ["shop"]
        with app, working(app):
            until(lambda: client.get(CALL + "send").is_success)
            yield client


def test_a_call_has_the_options_of_its_function(rest):
    body = {"kwargs": PARCEL | {"lines": [{"item": "tea"}] * 2_000}, "wait": 20, "lane": None}
    body |= {"priority": "high", "run_at": "2020-01-01T00:00:00Z", "run_timeout": 9, "tags": ["a"]}
    first, again = (
        rest.post(CALL + "send", json=body, headers={"Idempotency-Key": "1"}) for _ in "12"
    )
    assert (first.status_code, again.status_code, first.json()["result"]) == (201, 200, 2_000)
    assert first.json() == again.json()
    details = rest.get(first.headers["Location"] + "/details").json()
    assert details["terms"]["lane"] == "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa"
    assert details["terms"]["tags"] == ["a", "day:2027-01-31"]
    assert (details["tasks"][0]["max_retries"], details["tasks"][0]["priority"]) == (5, 255)


@pytest.mark.parametrize(
    ("name", "body", "status", "text"),
    [
        ("send", {"kwargs": PARCEL | {"to": {}}}, 400, "to.city: is required"),
        ("send", PARCEL, 400, '{"kwargs": {...}}'),
        ("send", {"kwargs": [1]}, 400, "kwargs: must be an object"),
        ("send", {"kwargs": PARCEL, "delay": "soon"}, 400, "delay: must be"),
        ("order", {"kwargs": {"number": 1}}, 400, "unique: must be given"),
        ("shop.chrage", {}, 404, "similar functions: charge in shop"),
    ],
)
def test_a_wrong_call_stores_nothing(rest, name, body, status, text):
    task_id = str(uuid4())
    answer = rest.post(CALL + name, json=body | {"task_id": task_id})
    assert (answer.status_code, rest.get(f"/v1/tasks/{task_id}").status_code) == (status, 404)
    assert text in answer.json()["detail"]


def test_limited_keys_see_and_publish_only_their_queues(rest):
    for key, queues in (("boss", {"shop"}), ("viewer", {"shop"}), ("other", set())):
        listed = rest.get("/v1/functions", headers=bearer(key)).json()["functions"]
        paths = rest.get("/v1/functions/openapi.json", headers=bearer(key)).json()["paths"]
        assert {one["queue"] for one in listed} == queues
        assert {path.split("/")[3] for path in paths if "/functions/" in path} == queues
    for key in ("other", "viewer"):
        assert (
            rest.post(CALL + "send", json={"kwargs": PARCEL}, headers=bearer(key)).status_code
            == 403
        )


def test_a_checked_start_is_a_call_and_a_call_may_name_another_queue(rest):
    call = {"kwargs": {"order": 990, "card": "4242"}, "delay": 600}
    body = {"start": {"queue": "shop", "name": "charge"} | call, "check": True}
    started = rest.post("/v1/signals/go", json=body).json()["task_id"]
    assert rest.post(CALL + "charge", json=call).json()["task_id"] == started
    moved = rest.post(CALL + "charge", json=call | {"queue": "shop.eu"})
    assert rest.get(moved.headers["Location"]).json()["queue"] == "shop.eu"
    assert rest.post(CALL + "charge", json=call | {"queue": "theirs"}).status_code == 403


def test_a_signal_is_checked_on_request(rest):
    def start():
        return rest.post(CALL + "order", json={"kwargs": {"number": 1}, "unique": None}).json()[
            "task_id"
        ]

    task_id, wrong = start(), {"value": {"item": 1}, "check": True}
    path = f"/v1/tasks/{task_id}/signals/approved"
    new = {"start": {"queue": "shop", "name": "order", "kwargs": {"number": 1}, "unique": "1"}}
    for to, more in (
        (path, {}),
        *(("/v1/signals/approved", one) for one in ({"task_id": task_id}, new)),
    ):
        assert rest.post(to, json=wrong | more).json()["detail"] == "value.item: must be a string"
    assert rest.post(path, json={"value": {"item": "tea"}, "check": True}).is_success
    assert rest.get(f"/v1/tasks/{task_id}?wait=20").json()["result"] == "tea"
    assert rest.post(f"/v1/tasks/{start()}/signals/approved", json={"value": 1}).is_success


def test_a_signal_is_not_checked_by_the_function_of_another_queue(rest):
    call = {"kwargs": {"number": 2}, "unique": None, "queue": "shop.eu", "delay": 600}
    path = f"{rest.post(CALL + 'order', json=call).headers['Location']}/signals/approved"
    assert rest.post(path, json={"value": {"item": 1}, "check": True}).is_success


def test_a_worker_warns_once_of_a_task_without_its_options(rest, caplog):
    rest.put("/v1/limits/db", json={"concurrency": 5}, headers=bearer("boss"))
    assert rest.post(CALL + "guarded", json={"wait": 20, "max_retries": 9}).json()["result"] == 1
    assert "guarded was submitted" not in caplog.text
    for _ in range(2):
        task_id = uuid4()
        with taskq.Client(rest.url) as client:  # An older client sends the command as it is.
            client.call(SubmitTask(task_id.bytes, "shop", "guarded"))
        assert rest.get(f"/v1/tasks/{task_id}?wait=20").json()["max_retries"] == 3
    (line,) = (one for one in caplog.messages if "guarded was submitted" in one)
    assert "hide_args, limits, max_retries, unique" in line


def test_the_command_line(rest, tmp_path, capfd):
    def submit(*words):
        code = run(["submit", "shop", *map(str, words), "--url", rest.url])
        return f"{code} {' '.join(' '.join(capfd.readouterr()).split())}"

    (tmp_path / "named").write_text('{"order": 5, "card": "ü"}\r\n', "utf-16")
    first = submit("charge", "--function", "--file", tmp_path / "named")
    assert submit("charge", "--function", "--json-args", '[5, "x"]').startswith(
        f"{first} An earlier"
    )
    assert "order: must be an integer" in submit("charge", "--function", "--json-args", '["", ""]')
    assert "similar functions: charge" in submit("charg", "--function")
    assert submit("order", "--function", "--json-args", "[1]", "--unique", "").startswith("0 ")
    for name in ("CALL.JSON", "piped"):
        (tmp_path / name).write_text('{"args": [6, "x"]}', "utf-8-sig")
    plain = ("charge", "--wait", "--file")
    assert "receipt-6" in submit(*plain, tmp_path / "CALL.JSON")
    assert "content-type=application/json" in submit(*plain, tmp_path / "piped")
    assert "receipt-6" in submit(
        *plain, tmp_path / "piped", "--header", "Content-Type=application/json"
    )


def test_a_backup_has_the_functions(rest, tmp_path):
    file = str(tmp_path / "a.backup")
    assert run(["backup", "create", file, "--url", rest.url]) == 0
    assert (
        run(["backup", "restore", file, "--data-dir", str(tmp_path / "data"), "--form", "single"])
        == 0
    )
    with (
        serving_node(tmp_path) as node,
        taskq.Client(node.url) as restored,
        taskq.Client(rest.url) as client,
    ):
        assert restored.call(ListFunctions()) == client.call(ListFunctions())

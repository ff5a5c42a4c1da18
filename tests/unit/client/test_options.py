"""Every place that takes the options of a task has them from one table."""

import asyncio
import dataclasses
import inspect
import pickle  # noqa: TID251  # programs hand specs to other processes
import pydoc
import typing
from datetime import UTC, datetime

import pytest

import taskq
from taskq import App, AsyncClient, Client, Submission, TaskSpec
from taskq.client.calls.moment import field_ms
from taskq.client.submitting.options import OPTIONS
from taskq.commands import ClaimTask
from taskq.errors import InvalidRequest

DATE = datetime(2030, 1, 1, tzinfo=UTC)

# The keywords of version 0.2.0, with their defaults.
TERMS = "unique unique_for on_conflict debounce debounce_max lane lane_concurrency limits notify"
SHARED = dict.fromkeys(["ttl", *TERMS.split()]) | {
    "priority": "normal",
    "max_retries": 3,
    "backoff": 1.0,
    "backoff_max": 3600.0,
    "keep_result": True,
}
SPEC = SHARED | dict.fromkeys(["delay", "run_at", "run_timeout", "headers", "task_id"])
SPEC |= {"payload": b"", "name": "", "queue": inspect.Parameter.empty}
SUBMIT = SPEC | {"timeout": None, "retry_full": False}
DECORATOR = SHARED | {"hide_args": False, "raw": False, "give_up_on": ()}
DECORATOR |= dict.fromkeys(["name", "queue", "timeout", "soft_timeout", "codec", "retry_on"])
DECORATOR |= dict.fromkeys(["batch", "batch_wait"])
CALL = {*SHARED, "queue", "delay", "at", "timeout", "soft_timeout", "headers", "task_id"}


def add(a: int, b: int = 0) -> int:
    return a + b


@pytest.mark.parametrize(
    ("function", "released"),
    [
        (TaskSpec, SPEC),
        (AsyncClient.submit, SUBMIT),
        (Client.submit, SUBMIT),
        (App.task, DECORATOR),
    ],
)
def test_released_keywords_keep_their_defaults(function, released):
    parameters = inspect.signature(function).parameters
    assert {name: parameters[name].default for name in released} == released
    assert all(one.kind is not one.VAR_KEYWORD for one in parameters.values())


def test_only_the_released_arguments_have_positions():
    def positional(function):
        parameters = inspect.signature(function).parameters.values()
        return [one.name for one in parameters if one.kind is not one.KEYWORD_ONLY]

    assert positional(Client.submit) == ["self", "queue", "payload"]
    assert positional(App.task) == ["self", "function"]
    assert positional(Submission.options) == ["self"]
    assert positional(TaskSpec) == []


def test_the_defaults_of_options_change_nothing():
    task = App().task(priority="low", run_timeout=5, soft_timeout=1)(add)
    defaults = {
        name: one.default for name, one in inspect.signature(task.options).parameters.items()
    }
    assert defaults.keys() >= {*CALL, "hide_args", *OPTIONS}
    assert task.options(**defaults).s(1) == task.s(1)


@pytest.mark.parametrize("function", [App.task, Submission.options, Client.submit])
def test_help_has_types_and_meanings(function):
    text = pydoc.render_doc(function, renderer=pydoc.plaintext)
    assert "debounce_max: Duration | None" in text
    assert OPTIONS["debounce_max"].meaning in text


def test_an_unknown_keyword_is_named():
    app = App()
    for call in (
        lambda **options: app.task(**options)(add),
        app.task(add).options,
        lambda **options: TaskSpec(queue="q", **options),
        lambda **options: asyncio.run(AsyncClient().submit("q", **options)),
    ):
        for value in (5, None):
            with pytest.raises(TypeError, match="unexpected keyword argument 'dealy'"):
                call(dealy=value)
    with pytest.raises(TypeError, match="'delay'"):
        app.task(delay=5)(lambda: None)
    with pytest.raises(TypeError, match="'batch'"):
        app.task(add).options(batch=5)
    with pytest.raises(TypeError, match="'timeout'"):  # in `submit` it is the request's
        TaskSpec(queue="q", timeout=5)


def test_a_spec_is_an_ordinary_dataclass():
    spec = TaskSpec(queue="q", delay=5, lane="a")
    assert dataclasses.replace(spec, delay=None) == TaskSpec(queue="q", lane="a") != spec
    assert TaskSpec(**dataclasses.asdict(spec)) == pickle.loads(pickle.dumps(spec)) == spec
    assert repr(spec).startswith("TaskSpec(queue='q', payload=b'', name='', priority='normal', ")
    assert typing.get_type_hints(TaskSpec)["run_at"] == datetime | None
    spec.priority = "high"
    assert spec.command().priority == 255
    with pytest.raises(AttributeError):
        spec.dealy = 5


@pytest.mark.parametrize("limit", ["timeout", "run_timeout"])
@pytest.mark.parametrize("date", ["at", "run_at"])
def test_both_names_of_an_option_mean_the_same(limit, date):
    task = App().task(**{limit: 5})(add)
    assert task.s(1).run_timeout == 5
    assert task.options(timeout=7).s(1).run_timeout == 7
    assert task.options(run_timeout=7).s(1).run_timeout == 7
    assert task.options(**{limit: None}).s(1).run_timeout is None
    assert task.options(**{date: DATE}).s(1).run_at == DATE
    assert task.options(**{date: DATE}).options(at=None).s(1).run_at is None
    assert TaskSpec(queue="q", **{date: DATE}).command().run_at_wall_ms == 1_893_456_000_000
    with pytest.raises(ValueError, match="soft_timeout: must be shorter"):
        App().task(soft_timeout=5, **{limit: 5})(add)
    with pytest.raises(TypeError, match=rf"\b{limit}: must be seconds"):
        task.options(**{limit: "5"})
    with pytest.raises(ValueError, match="cannot be combined"):
        TaskSpec(queue="q", delay=1, **{date: DATE}).command()
    with pytest.raises(ValueError, match="the schedule sets these"):
        App().periodic(TaskSpec(queue="q", name="n", **{date: DATE}), every=60)


def test_an_option_is_not_set_under_both_names():
    with pytest.raises(TypeError, match="timeout: is another name for run_timeout"):
        App().task(timeout=1, run_timeout=2)(add)
    with pytest.raises(TypeError, match="at: is another name for run_at"):
        TaskSpec(queue="q", at=DATE, run_at=DATE).command()


def test_handles_of_one_task_are_equal_within_an_app_or_a_client():
    app, task_id = App(), bytes(16)
    client = app.client
    assert {app.handle(task_id), app.async_handle(task_id)} == {app.handle(task_id)}
    assert client.task(task_id) == client.task(task_id) != client.task(b"x" * 16)
    assert app.handle(task_id) != client.task(task_id) != client.core.task(task_id)
    assert not isinstance(app.handle(task_id), taskq.TaskHandle)
    app.close()


def test_a_name_of_another_queue_is_translated():
    app = App()
    with pytest.raises(TypeError, match="'autoretry_for'; write retry_on"):
        app.task(autoretry_for=(OSError,))(add)
    with pytest.raises(TypeError, match="'countdown'; write delay"):
        app.task(add).options(countdown=3)
    with pytest.raises(AttributeError, match=r"no attribute 'get'; write \.result"):
        app.handle("019c8f3e-52a4-7cc1-a1b3-6f0d2c9be875").get()
    app.close()


def test_a_duration_outside_its_range_is_refused_in_seconds():
    app = App()
    spec = app.task(add).s(1, 2)
    with pytest.raises(ValueError, match=r"add: every: must be at least 0\.1 s, not 0\.05 s"):
        app.periodic(spec, every=0.05)
    with pytest.raises(ValueError, match=r"grace: must be at least 1 s, not 0\.5 s"):
        app.periodic(spec, every=0.1, grace="500ms")
    assert field_ms(1, "lease", ClaimTask) == 1_000
    with pytest.raises(InvalidRequest, match="lease: must be at most 86400 s, not 86401 s"):
        field_ms(86_401, "lease", ClaimTask)

"""Tasks and hooks below decorators, or written as context managers, work as expected."""

import asyncio
import contextlib
import contextvars
import functools
from datetime import date

import pytest
from asgiref.sync import async_to_sync

import taskq
from taskq.app.arguments import read_result
from taskq.functions.hooks.hooks import client_loop
from taskq.typed.codec import JSON
from taskq.typed.signature import Types
from taskq.worker.executors.calls.workload import Workload

DAY = date(2030, 1, 2)


def outcome(app, task, *args, **kwargs):
    spec = task.spec(*args, **kwargs)
    found = Workload(app, "app").find(spec.name)
    if found.is_async:
        return asyncio.run(found.run_async(spec.payload, spec.headers, str))
    return found.run(spec.payload, spec.headers, None)


def report(session, day: date | None = None):
    return f"{session} {day!r}"


def first(function):
    def wrapper(*args, **kwargs):
        with contextlib.nullcontext("db") as session:
            return function(session, *args, **kwargs)

    return wrapper


def by_keyword(function):
    def wrapper(*args, **kwargs):
        return function(*args, session="db", **kwargs)

    return wrapper


def by_default(function):
    def wrapper(**kwargs):
        kwargs.setdefault("session", "db")
        kwargs.pop("quiet", None)
        return function(**kwargs)

    return wrapper


def renaming(function):
    def wrapper(when):
        return function("db", when)

    return wrapper


def passing(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def unreadable(function):
    def wrapper(*args, **kwargs):
        args = ("db", *args)
        return function(*args, **kwargs)

    return wrapper


class Injecting:
    def __init__(self, function):
        self.function = function

    def __call__(self, *args, **kwargs):
        return self.function("db", *args, **kwargs)


def wrapping(decorator, function):
    return functools.update_wrapper(decorator(function), function)


@pytest.mark.parametrize(
    ("function", "args", "kwargs"),
    [
        (wrapping(first, report), [DAY], {}),
        (first(report), [DAY], {}),
        (passing(wrapping(first, report)), [], {"day": DAY}),
        (passing(report), ["db", DAY], {}),
        (wrapping(by_keyword, report), [], {"day": DAY}),
        (wrapping(by_default, report), [], {"day": DAY, "quiet": True}),
        (wrapping(renaming, report), [], {"when": DAY}),
        (wrapping(Injecting, report), [DAY], {}),
    ],
)
def test_a_submit_takes_what_a_direct_call_takes(function, args, kwargs):
    app = taskq.App()
    task = app.task(function)
    assert task.name == f"{__name__}.report"
    assert outcome(app, task, *args, **kwargs).result.decode() == f'"{task(*args, **kwargs)}"'
    with pytest.raises(TypeError, match="unexpected keyword argument 'other'"):
        task.spec(*args, **kwargs, other=1)


def echo(day: date) -> date:
    assert type(day) is date
    return day


async def echo_later(day: date) -> date:
    return echo(day)


def fixed(function):
    def wrapper(when):
        result = function(when)
        return result  # noqa: RET504

    return wrapper


def threaded(function):
    async def wrapper(*args, **kwargs):
        return await asyncio.to_thread(function, *args, **kwargs)

    return wrapper


def logged(function, log=lambda *_: None):
    def wrapper(*args, **kwargs):
        def attempt():
            return function(*args, **kwargs)

        log(*args, **kwargs)
        return attempt()

    return wrapper


def anonymous(function):
    return lambda *args, **kwargs: function(*args, **kwargs)  # noqa: PLW0108


class Holding(Injecting):
    def __call__(self, *args, **kwargs):
        return self.function(*args, **kwargs)


def converting(function):
    def wrapper(day: int, *args, **kwargs) -> str:
        return function(date.fromordinal(day), *args, **kwargs).isoformat()

    return wrapper


def printing(function):
    def wrapper(*args, **kwargs):
        return str(function(*args, **kwargs))

    return wrapper


def dated(function):
    def wrapper(since: date, *args, **kwargs):
        return function(DAY + (since - since), *args, **kwargs)

    return wrapper


@pytest.mark.parametrize(
    ("function", "argument", "result"),
    [
        *((one(echo), DAY, DAY) for one in (fixed, threaded, logged, anonymous, Holding)),
        (passing(functools.lru_cache(echo)), DAY, DAY),
        (async_to_sync(echo_later), DAY, DAY),
        (converting(echo), DAY.toordinal(), str(DAY)),
        (wrapping(converting, echo), DAY.toordinal(), str(DAY)),
        (printing(echo), DAY, str(DAY)),
        (wrapping(dated, echo), date.min, DAY),
    ],
)
def test_a_value_has_the_annotation_of_the_function_that_uses_it(function, argument, result):
    app = taskq.App()
    ended = outcome(app, app.task(name="echo")(function), argument)
    assert read_result(ended.result, JSON, Types(function)) == result


def test_a_decorator_that_cannot_be_read_is_named():
    task = taskq.App().task(wrapping(unreadable, report))
    hint = "If the decorator unreadable changes the arguments"
    with pytest.raises(TypeError, match=hint):
        task.spec()


def test_a_date_keeps_its_type_below_a_decorator_that_cannot_be_read():
    app = taskq.App()
    task = app.task(wrapping(unreadable, report))
    assert repr(DAY) in JSON.decode(outcome(app, task, DAY).result)


def test_a_wrapper_without_source_or_wraps_may_not_hide_annotations():
    names = {}
    exec("def bare(f): return lambda *args, **kwargs: f(*args, **kwargs)", names)
    app = taskq.App()
    with pytest.raises(TypeError, match=r"hides the annotations of report.*functools\.wraps"):
        app.task(name="dated")(names["bare"](report)).spec("db", DAY)
    plain = app.task(name="plain")(names["bare"](lambda count: count + 1))
    assert outcome(app, plain, 1).result == b"2"


@pytest.mark.parametrize("is_strict", [False, True])
def test_a_wrapper_may_take_other_values_than_the_function_below_it(is_strict):
    def year_of(day: date):
        return day.year

    def wrapper(**kwargs):
        kwargs["day"] = date.fromordinal(kwargs["day"])
        return year_of(**kwargs)

    app = taskq.App(strict_types=is_strict)
    assert outcome(app, app.task(name="year")(wrapper), day=400).result == b"2"


def test_a_key_is_not_made_of_a_default_that_a_decorator_may_replace():
    def sync(session=None, user=None):
        pass

    task = taskq.App().task(name="sync", unique=["user"])(wrapping(unreadable, sync))
    with pytest.raises(TypeError, match="unique: pass 'user' by keyword"):
        task.spec(1)
    assert task.spec(user=1).unique != task.spec(user=2).unique


def test_the_name_of_a_wrapper_still_finds_its_task():
    app = taskq.App()
    task = app.task(first(report))
    assert Workload(app, "app").find(f"{__name__}.first.<locals>.wrapper").function is task.function


async def slow(secs):
    try:
        await asyncio.sleep(secs)
    except taskq.SoftTimeout:
        return "stopped"
    return "done"


def blocking(function):
    return lambda secs: asyncio.run(function(secs))


def returning(function):
    async def wrapper(secs):
        return function(secs)

    return wrapper


@pytest.mark.parametrize("decorator", [passing, blocking, returning])
def test_a_coroutine_below_a_decorator_runs(decorator):
    app = taskq.App()
    task = app.task(wrapping(decorator, slow))
    assert outcome(app, task, 0).result == b'"done"'
    if decorator is not blocking:
        assert outcome(app, task.options(soft_timeout=0.01), 30).result == b'"stopped"'


def test_a_soft_limit_passes_through_task_groups():
    app = taskq.App()

    @app.task(soft_timeout=0.01)
    async def crawl():
        try:
            async with asyncio.TaskGroup() as outer, asyncio.TaskGroup():
                child = outer.create_task(asyncio.sleep(30))
                await asyncio.sleep(30)
        except taskq.SoftTimeout:
            return child.cancelled()

    assert outcome(app, crawl).result == b"true"


def managers(steps):
    """The same hook in each form."""

    def generator(*_):
        steps.append("enter")
        try:
            yield
        finally:
            steps.append("exit")

    async def async_generator(*_):
        steps.append("enter")
        task = asyncio.current_task()
        try:
            yield
        finally:
            steps.append("exit" if asyncio.current_task() is task else "in another task")

    class Manager:
        def __init__(self, *_):
            pass

        def __enter__(self):
            steps.append("enter")

        def __exit__(self, *_):
            steps.append("exit")

    return [
        generator,
        async_generator,
        contextlib.contextmanager(generator),
        contextlib.asynccontextmanager(async_generator),
        passing(async_generator),
        Manager,
    ]


@pytest.mark.parametrize("form", range(6))
def test_a_start_hook_may_be_a_context_manager(form):
    app, steps = taskq.App(), []
    app.task(report)
    app.on_process_start(managers(steps)[form])
    workload = Workload(app, "app")
    workload.start(client_loop)
    assert steps == ["enter"]
    workload.stop()
    assert steps == ["enter", "exit"]


@pytest.mark.parametrize("form", range(6))
@pytest.mark.parametrize(("function", "argument"), [(report, "db"), (slow, 0)])
def test_a_hook_around_a_call_may_be_a_context_manager(form, function, argument):
    app, steps = taskq.App(), []
    app.around_run(managers(steps)[form])
    app.around_submit(managers(steps)[form])
    assert outcome(app, app.task(function), argument).result in (b'"db None"', b'"done"')
    assert steps == ["enter", "exit"] * 2


def test_a_lifespan_sets_variables_and_may_fail():
    app, pool = taskq.App(), contextvars.ContextVar("pool")
    app.task(report)

    @app.on_process_start
    @contextlib.asynccontextmanager
    async def connect():
        pool.set("open")
        yield

    workload = Workload(app, "app")
    workload.start(client_loop)
    assert workload.clean.run(pool.get) == "open"
    workload.stop()

    @app.on_process_start
    async def refuse():
        raise OSError("no database")
        yield

    with pytest.raises(taskq.WorkerError, match=r"(?s)refuse failed.*no database"):
        Workload(app, "app").start(client_loop)


def test_async_hooks_below_a_plain_decorator():
    app, steps = taskq.App(), []

    async def around(_, call_next):
        steps.append("around")
        return await call_next()

    async def note(*given):
        steps.append(len(given))

    app.around_run(passing(around))
    for add in (app.on_process_start, app.on_failure, app.on_process_stop):
        add(wrapping(passing, note))
    task = app.task(slow)
    workload = Workload(app, "app")
    workload.start(client_loop)
    assert not outcome(app, task, "no number").ok
    workload.stop()
    assert steps == [0, "around", 2, 0]


def test_what_would_never_run_is_refused_when_it_is_defined():
    app = taskq.App()

    def generator(run, other):
        yield

    for define, reason in [
        (app.task, "a generator would never run"),
        (app.around_run, "its `yield` takes the place of call_next"),
        (app.on_failure, "this hook is only called"),
    ]:
        with pytest.raises(TypeError, match=reason):
            define(generator)


def test_a_hook_may_yield_another_submission():
    app = taskq.App()

    @app.around_submit
    def stamp(submission):
        yield submission.options(headers={"release": "1.4"})

    assert app.task(report).spec("db").headers["release"] == "1.4"


def test_hooks_that_cannot_do_what_they_say_fail_with_the_reason():
    app = taskq.App()

    def wants_result(run):
        result = yield
        assert result

    async def around(_, call_next, extra):
        return await call_next()

    with pytest.raises(TypeError, match="gives this hook no result"):
        app.around_run(wants_result)
    with pytest.raises(TypeError, match="this hook is only called"):
        app.on_process_stop(functools.partial(contextlib.contextmanager(wants_result), 1))
    app.around_submit(functools.partial(around, extra=1))
    assert app.task(report).spec("db").payload
    app.around_submit(lambda submission, call_next: around(submission, call_next, 1))
    with pytest.raises(TypeError, match="a plain hook has returned the coroutine"):
        app.task(slow).spec(0)

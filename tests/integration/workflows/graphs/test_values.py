"""What travels through a graph: typed values, codecs, options, keys and carried variables."""

from collections.abc import Sequence
from contextvars import ContextVar
from copy import deepcopy
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Literal, NamedTuple
from uuid import UUID, uuid4

import pydantic
import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.conftest import Work, error_of


@dataclass(frozen=True)
class Image:
    path: str
    taken: date


@dataclass
class Album:
    cover: Image
    rest: list[Image]


class Size(NamedTuple):
    width: int
    height: int


class Colour(Enum):
    RED = "red"


class User(pydantic.BaseModel):
    born: date


IMAGE = Image("a.png", date(2027, 1, 31))
VALUES = [
    (Image, IMAGE),
    (Image | None, IMAGE),
    (Image | str, IMAGE),
    (Size, Size(1, 2)),
    (User, User(born=date(2000, 1, 1))),
    (Colour, Colour.RED),
    (Literal["a"], "a"),
    (Decimal, Decimal("9.90")),
    (UUID, UUID(int=7)),
    (timedelta, timedelta(hours=1)),
    (bytes, b"\xff\x00"),
    (dict[int, bytes], {1: b"\xff"}),
    (set[int], {1, 2}),
    (Sequence[date], [date(2027, 1, 31)]),
    (float, 1.5),
]


@pytest.mark.parametrize("reader", ["json", "msgpack"])
@pytest.mark.parametrize("writer", ["json", "msgpack"])
def test_values_arrive_as_annotated(app: taskq.App, broker: Broker, writer, reader) -> None:
    handles, came = [], []
    for number, (kind, value) in enumerate(VALUES):

        def make(value=value):
            return value

        def take(one, many):
            came.append((one, many))
            return one

        make.__annotations__ = {"return": kind}
        take.__annotations__ = {"one": kind, "many": list[kind] | str, "return": kind}
        maker = app.task(name=f"make {number}", codec=writer)(make)
        taker = app.task(name=f"take {number}", codec=reader)(take)
        graph = app.graph()
        made = graph.add(maker.spec())
        both = taskq.group(maker.spec(), taker.spec(made.value, [made.value]))
        handles.append(graph.submit(both))
    broker.run(app)
    assert [one.result(0) for one in handles] == [[value, value] for _, value in VALUES]
    assert came == [(value, [value]) for _, value in VALUES]


def test_placeholders_in_a_dataclass_and_types_in_a_workflow(app: taskq.App, work: Work) -> None:
    @app.task(codec="msgpack")
    def fetch() -> Image:
        return IMAGE

    @app.task
    def bind(album: Album) -> Album:
        return album

    line = taskq.chain(fetch, lambda image: bind.spec(Album(image, [IMAGE, image])))
    album = Album(IMAGE, [IMAGE, IMAGE])

    @app.workflow
    def publish() -> bool:
        gathered = taskq.gather("both", [line.spec(), taskq.group(line.spec(), fetch).spec()])
        return [line.submit().result(), *gathered] == [album, album, [album, IMAGE]]

    handle = publish.submit()
    work()
    assert handle.result(0) is publish() is True


def test_raw_tasks_and_batches(app: taskq.App, work: Work) -> None:
    @app.task(raw=True)
    def double(data: bytes) -> bytes:
        return data * 2

    @app.task(batch=10)
    def strip(all_data: list[bytes]) -> list[bytes]:
        return [data[1:] for data in all_data]

    handle = taskq.chain(double.spec(b"\xffa"), strip, double, double).submit()
    work()
    assert handle.result(0) == b"a\xffa" * 4


def test_data_that_looks_like_a_result_stays_data(app: taskq.App, work: Work) -> None:
    @app.task
    def echo(*values, **named):
        return [values, named]

    odd = [{"$result": 0}, {"$$result": {"$result": 0}}, {"$result": 0, "b": 1}]
    inner = taskq.chain(echo.spec(*odd, **odd[0]), lambda before: echo.spec(before, *odd))
    handle = taskq.group(inner, inner.spec()).submit()
    work()
    assert handle.result(0) == [[[[odd, odd[0]], *odd], {}]] * 2


def test_a_result_that_the_next_codec_cannot_carry(app: taskq.App, work: Work) -> None:
    @app.task(codec="msgpack")
    def make():
        return {b"key": "one"}

    @app.task(name="take")
    def take(value):
        return value

    handle = taskq.chain(make, take).submit()
    work()
    assert "The part 'take' cannot be submitted" in error_of(handle)
    assert "has the key b'key' (bytes), which json cannot carry" in error_of(handle)


def test_a_part_keeps_its_options(app: taskq.App, work: Work) -> None:
    @app.task(timeout=timedelta(minutes=1), max_retries=7, tags=["team:a"], lane=lambda: 5)
    def job(): ...

    app.limits.put("api", concurrency=1)
    wanted, at = uuid4(), datetime(2999, 1, 1, tzinfo=UTC)
    spec = job.options(task_id=wanted, at=at, priority="low", headers={"a": "b"}).spec()
    taskq.group(replace(spec, limits={"api"})).submit()
    work()
    status = app.handle(wanted).status()
    assert (status.priority, status.max_retries, status.headers["a"]) == (50, 7, "b")
    assert (status.due_at, status.terms["lane"], status.tags) == (at, "5", ("team:a",))
    assert deepcopy(spec) == spec


def test_keys_are_made_when_the_arguments_are_known(app: taskq.App, work: Work) -> None:
    @app.task
    def fetch() -> Image:
        return IMAGE

    @app.task(name="show", unique=["size"], lane=lambda image: image.taken.year, tags=["size"])
    def show(image: Image, size: int): ...

    @app.task
    def size() -> int:
        return 64

    graph = app.graph()
    image, wide = graph.add(fetch.spec()), graph.add(size.spec())
    later = show.options(delay=60, tags=["team:a"])
    graph.submit(later.spec(image.value, wide.value))
    work()
    (found,) = app.client.tasks(name="show")
    status = app.handle(found.id).status()
    assert (status.terms["unique"], status.terms["lane"]) == ("show(size=64)", "2027")
    assert sorted(status.tags) == ["size:64", "team:a"]
    for submission in show.options(lane=lambda size: size), app.by_name("x").options(unique=True):
        with pytest.raises(TypeError, match="pass fixed values for unique, lane and tags"):
            submission.spec(image.value, 1)


def test_a_part_that_hides_its_arguments_hides_the_plan(app: taskq.App) -> None:
    @app.task(hide_args=True)
    def login(password): ...

    assert "secret" not in repr(taskq.group(login.spec("secret")).submit().status())
    assert "secret" in repr(
        taskq.group(login.options(hide_args=False).spec("secret")).submit().status()
    )


def test_hooks_and_carried_variables(broker: Broker) -> None:
    request: ContextVar[str] = ContextVar("request")
    submitted, ran = [], []
    with taskq.App(broker.url, carry=[request], unique_ignores=[request]) as app:

        @app.task(name="whose")
        def whose(_=None) -> str:
            return request.get()

        @app.around_submit
        def note(submission, call_next):
            submitted.append(submission.name)
            return call_next(submission)

        @app.around_run
        def count(run, call_next):
            ran.append(run.name)
            return call_next()

        def submit(value: str) -> taskq.Handle[str]:
            request.set(value)
            return taskq.chain(whose, whose).options(unique=True).submit()

        handle = submit("first")
        assert submit("second") == handle
        broker.run(app)
        assert handle.result(0) == "first"
    assert submitted == ["whose", "whose", "taskq.graph"] * 2
    assert ran == ["taskq.graph", "whose"] * 2 + ["taskq.graph"]

"""What a single request or tool call does: its loop, its result, its retries, and its stop."""

import asyncio
import threading
import time
from dataclasses import dataclass
from datetime import date, timedelta

import pydantic
import pytest

import taskq
from tests.integration.agents.workflows import BOTH_KINDS, asking, text_of
from tests.integration.workflows.conftest import error_of, state_of

go = taskq.Signal("go")


# --- event loops ----------------------------------------------------------------------------------


@dataclass
class Customer:
    number: int
    since: date


@pytest.mark.parametrize("deps", [None, Customer(7, date.min)])
def test_plain_and_async_workflows_use_one_loop(ai, app, broker, deps):
    loops = []

    async def note():
        loops.append(asyncio.get_running_loop())

    async def respond(messages, info):
        await note()
        yield (
            {0: ai.DeltaToolCall("a", "{}"), 1: ai.DeltaToolCall("b", "{}")}
            if len(messages) == 1
            else "done"
        )

    class Held(ai.FunctionToolset):
        async def __aexit__(self, *_):
            await note()

    held = Held()
    held.add_function(note, name="b")
    toolset = ai.DynamicToolset(lambda ctx: held, id="held", per_run_step=False)
    agent = ai.agent(ai.FunctionModel(stream_function=respond), toolsets=[toolset])
    agent.tool_plain(name="a")(note)
    handles = [
        asking(app, agent, kind, options={"name": kind}, deps=deps).submit()
        for kind in ("plain", "async")
    ]
    broker.run(app)
    assert [(one.result(0), text_of(one)) for one in handles] == [("done", "done")] * 2
    assert (len(loops), len(set(loops))) == (10, 1)


def test_an_agent_that_no_async_workflow_uses_stays_in_its_thread(ai, app, broker):
    threads = []

    async def note():
        threads.append(threading.get_ident())

    async def respond(messages, info):
        await note()
        yield {0: ai.DeltaToolCall("note", "{}")} if len(messages) == 1 else "done"

    agent = ai.agent(ai.FunctionModel(stream_function=respond))
    agent.tool_plain(note)
    asking(app, ai.agent(ai.Script("other")), "async").submit()
    broker.run(app)

    @app.workflow
    def plain():
        threads.append(threading.get_ident())
        return agent.run_sync("go").output

    handle = plain.submit()
    broker.run(app)
    assert (handle.result(0), threads) == ("done", threads[:1] * 4)


def test_a_tool_stays_on_the_loop_that_has_opened_its_toolset(ai, app, broker):
    class Database(ai.FunctionToolset):
        async def __aenter__(self):
            self.loop = asyncio.get_running_loop()
            return self

    async def look() -> bool:
        return database.loop is asyncio.get_running_loop()

    database = Database([look], id="database")
    agent = ai.agent(ai.Script([("look", {})], "{}"), toolsets=[database])
    for kind in ("async", "plain"):
        handle = asking(app, agent, kind, options={"name": kind}).submit()
        broker.run(app)
        assert handle.result(0) == "True"


def test_a_tool_stays_on_the_loop_of_its_deps(ai, app, broker):
    agent = ai.agent(ai.Script([("look", {})], "{}"))

    @agent.tool
    async def look(ctx: ai.RunContext) -> bool:
        return ctx.deps["session"].get_loop() is asyncio.get_running_loop()

    async def main():
        return (await agent.run("go", deps={"session": asyncio.Future()})).output

    handle = app.workflow(name="ask")(lambda: asyncio.run(main())).submit()
    broker.run(app)
    assert handle.result(0) == "True"


@BOTH_KINDS
def test_the_timeout_of_a_run_ends_its_request(ai, app, broker, kind):
    ended = []

    async def hang(messages, info):
        try:
            await asyncio.sleep(60)
            yield "never"
        finally:
            ended.append(True)

    agent = ai.agent(ai.FunctionModel(stream_function=hang))
    handle = asking(app, agent, kind, timeout=1).submit()
    broker.run(app)
    assert ("RunTimedOut" in error_of(handle), ended) == (True, [True])


# --- results --------------------------------------------------------------------------------------


class Person(pydantic.BaseModel):
    first_name: str = pydantic.Field(serialization_alias="firstName")


@pytest.mark.parametrize("form", ["model", "nested", "return", "bytes", "files"])
def test_the_model_is_told_the_same_as_outside(ai, app, work, form):
    ann, told = Person(first_name="Ann"), []
    image = ai.BinaryContent(b"\xff\x00", media_type="image/png", identifier="scan")
    value = {
        "model": ann,
        "nested": {"people": [ann]},
        "return": ai.ToolReturn(ann, content=["look", image], metadata={"row": 1}),
        "bytes": {"digest": b"\xff\x00", "text": b"abc"},
        "files": [ann, image, ai.ImageUrl("https://example.com/a", media_type="image/png")],
    }[form]

    def respond(messages, info):
        if len(messages) == 1:
            return ai.ModelResponse([ai.ToolCallPart("find", {})])
        part, *others = messages[-1].parts
        files = [*part.files, *(one for other in others for one in other.content[1:])]
        known = [(one.identifier, one.media_type, getattr(one, "data", None)) for one in files]
        told.append((part.model_response_str(), known, part.metadata))
        return ai.ModelResponse([ai.TextPart("done")])

    agent = ai.agent(ai.FunctionModel(respond), stream=False)
    agent.tool_plain(name="find")(lambda: value)
    agent.run_sync("go")
    handle = asking(app, agent).submit()
    work()
    assert (handle.result(0), told[0]) == ("done", told[1])


def test_answers_before_a_restart_stay_in_the_stream(ai, app, broker):
    agent = ai.agent(ai.Script("Answer {}. "))

    @app.workflow
    async def talk(turn: int):
        await agent.run(str(turn))
        if turn < 3:
            taskq.restart(turn + 1)

    handle = talk.submit(1)
    broker.run(app)
    assert text_of(handle) == "Answer 1. Answer 2. Answer 3. "


# --- retries --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("category", "status", "headers", "count"),
    [
        ("ModelContextWindowExceededError", 400, None, 1),
        ("ModelAuthenticationError", 401, None, 1),
        ("ModelNotFoundError", 404, None, 1),
        ("ModelQuotaExceededError", 429, None, 1),
        ("ModelRequestRejectedError", None, None, 1),
        (None, 422, None, 1),
        (None, 500, {"x-should-retry": "false"}, 1),
        (None, 400, {"x-should-retry": "true"}, 3),
        (None, 403, {"Retry-After": "0"}, 3),
        (None, 408, None, 3),
        (None, 409, None, 3),
        (None, 429, None, 3),
        ("ModelUnavailableError", 403, None, 3),
        ("ModelConnectionError", None, None, 3),
    ],
)
def test_what_a_retry_would_only_repeat_is_sent_once(
    ai, app, broker, category, status, headers, count
):
    kind = category and getattr(ai.exceptions, category)

    def fail():
        if status is None:
            raise kind("m", "no")
        make = ai.exceptions.ModelHTTPError.for_category
        raise make(kind, status_code=status, model_name="m", headers=headers)

    agent = ai.agent(ai.Script(fail))
    handle = asking(app, agent, options={"max_retries": 2, "backoff": 0}).submit()
    broker.run(app)
    assert (state_of(handle), len(agent.model.requests)) == ("DEAD", count)


@pytest.mark.parametrize("is_in_tool", [False, True])
def test_retry_on_brings_the_retries_back(ai, app, broker, is_in_tool):
    calls, named = [], {"retry_on": ai.exceptions.ModelHTTPError}

    def fail():
        calls.append(1)
        raise ai.exceptions.ModelHTTPError(401, "m")

    agent = with_tool(ai, fail, named) if is_in_tool else ai.agent(ai.Script(fail))
    options = {"max_retries": 2, "backoff": 0, **({} if is_in_tool else named)}
    handle = asking(app, agent, options=options).submit()
    broker.run(app)
    assert (state_of(handle), len(calls)) == ("DEAD", 3)


@pytest.mark.parametrize(("second", "count"), [(401, 1), (503, 3)])
@pytest.mark.parametrize("is_in_tool", [False, True])
def test_a_chain_of_models_is_retried_if_one_may_recover(
    ai, app, broker, second, count, is_in_tool
):
    def failing(status):
        def fail():
            raise ai.exceptions.ModelHTTPError(status, "m")

        return ai.Script(fail)

    first = failing(400)
    agent = inner = ai.agent(ai.FallbackModel(first, failing(second)), name="inner")
    if is_in_tool:
        agent = ai.agent(ai.Script([("ask", {})]))

        @agent.tool_plain
        async def ask():
            await inner.run("go")

    handle = asking(app, agent, options={"max_retries": 2, "backoff": 0}).submit()
    broker.run(app)
    assert (state_of(handle), len(first.requests)) == ("DEAD", count)


@pytest.mark.parametrize(("statuses", "count"), [((400, 503), 1), ((503, 503), 3)])
def test_concurrent_requests_in_a_tool_are_retried_if_all_may_recover(
    ai, app, broker, statuses, count
):
    calls = []

    def ask_all():
        calls.append("call")
        errors = [ai.exceptions.ModelHTTPError(status, "m") for status in statuses]
        raise ExceptionGroup("requests", errors)

    agent = with_tool(ai, ask_all, {})
    handle = asking(app, agent, options={"max_retries": 2, "backoff": 0}).submit()
    broker.run(app)
    assert state_of(handle) == "DEAD"
    assert len(calls) == count


def test_a_delay_that_a_provider_asks_for_counts_inside_a_group(ai, app, broker):
    calls = []

    def ask_all():
        calls.append("call")
        error = ai.exceptions.ModelHTTPError(429, "m", headers={"retry-after": "600"})
        raise ExceptionGroup("requests", [error])

    asking(app, with_tool(ai, ask_all, {}), options={"max_retries": 1, "backoff": 0}).submit()
    broker.run(app)
    assert len(calls) == 1
    broker.advance(601)
    broker.run(app)
    assert len(calls) == 2


# --- options --------------------------------------------------------------------------------------


class Declined(Exception):
    pass


def with_tool(ai, function, options, is_dynamic=False):
    tools = ai.FunctionToolset(id="own")
    tools.add_function(function, name="work", metadata={"taskq": options})
    toolset = ai.DynamicToolset(lambda ctx: tools, id="made") if is_dynamic else tools
    return ai.agent(ai.Script([("work", {})], "{}"), toolsets=[toolset])


@BOTH_KINDS
@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_tool_has_retries_of_its_own(ai, app, broker, kind, is_dynamic):
    errors = [OSError(), OSError(), Declined("no"), OSError()]

    def work():
        raise errors.pop(0)

    options = {"max_retries": 5, "backoff": timedelta(hours=1), "give_up_on": Declined}
    agent = with_tool(ai, work, options | {"backoff_max": 3600}, is_dynamic)
    handle = asking(app, agent, kind).submit()
    for secs, left in ((0, 3), (60, 3), (4000, 2), (4000, 1)):
        broker.advance(secs)
        broker.run(app)
        assert len(errors) == left
    assert ("Declined: no" in error_of(handle), len(agent.model.requests)) == (True, 1)


def test_a_tool_without_retries(ai, app, broker):
    calls = []
    agent = with_tool(ai, lambda: calls.append(1) or 1 / 0, {"max_retries": 0})
    handle = asking(app, agent, options={"max_retries": 3, "backoff": 0}).submit()
    broker.run(app)
    assert (state_of(handle), calls) == ("DEAD", [1])


@BOTH_KINDS
@pytest.mark.parametrize("is_dynamic", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_tool_that_times_out_ends_before_its_retry(ai, app, broker, kind, is_dynamic, is_async):
    events = []

    def blocking():
        events.append("begins")
        try:
            while len(events) == 1:
                time.sleep(0.01)
        except taskq.SoftTimeout:
            time.sleep(0.05)
            events.append("ends")
            raise
        return "done"

    async def awaiting():
        events.append("begins")
        try:
            await asyncio.sleep(60 if len(events) == 1 else 0)
        except taskq.SoftTimeout:
            events.append("ends")
            raise
        return "done"

    agent = with_tool(ai, awaiting if is_async else blocking, {"timeout": 0.5}, is_dynamic)
    handle = asking(app, agent, kind, options={"max_retries": 1, "backoff": 0}).submit()
    broker.run(app)
    assert (handle.result(0), events) == ("done", ["begins", "ends", "begins"])


@pytest.mark.parametrize("options", [{"retries": 1}, {"timeout": "soon"}, {"retry_on": "OSError"}])
def test_invalid_options_are_named(ai, app, broker, options):
    handle = asking(app, with_tool(ai, lambda: 1, options), options={"max_retries": 3}).submit()
    assert broker.run(app) == 1
    assert "'work' has invalid 'taskq' metadata" in error_of(handle)
    assert next(iter(options)) in error_of(handle)


# --- a cancel -------------------------------------------------------------------------------------


def talker(ai, on_answer, ended, *more, **options):
    """An agent that calls a tool, and then does not come to the end of its answer."""

    async def hang():
        await asyncio.to_thread(on_answer)
        try:
            await asyncio.sleep(60)
        finally:
            ended.append("request")

    async def stream(messages, info):
        if len(messages) == 1:
            yield {0: ai.DeltaToolCall("look", "{}")}
            return
        yield "Once upon "
        yield "a time"
        await hang()

    async def respond(messages, info):
        if len(messages) > 1:
            await hang()
        return ai.ModelResponse([ai.ToolCallPart("look", {})])

    agent = ai.agent(ai.FunctionModel(respond, stream_function=stream), *more, **options)
    agent.tool_plain(name="look")(lambda: "found")
    return agent


@BOTH_KINDS
@pytest.mark.parametrize("streams", [True, False])
@pytest.mark.parametrize("has_fallback", [False, True])
def test_a_cancel_stops_the_model_and_keeps_its_text(ai, app, work, kind, streams, has_fallback):
    ended, seen = [], set()
    more = [ai.capabilities.ModelFallback("test")] * has_fallback
    agent = talker(ai, lambda: handle.cancel(), ended, *more, stream=streams)  # noqa: PLW0108

    def note(cancel):
        state = ai.RunCancelled.from_cancellation(cancel)
        parts = [part for one in state.all_messages() for part in one.parts]
        texts = tuple(getattr(part, "content", None) for part in parts)
        seen.add((texts, state.usage.requests, state.usage.output_tokens))

    async def awaiting():
        try:
            await agent.run("go")
        except taskq.CancelRequested as cancel:
            note(cancel)
            await taskq.step_async("undo", ended.append, "undo")
            raise

    def blocking():
        try:
            agent.run_sync("go")
        except taskq.CancelRequested as cancel:
            note(cancel)
            taskq.step("undo", ended.append, "undo")
            raise

    handle = app.workflow(name="ask")(awaiting if kind == "async" else blocking).submit()
    work()
    assert (state_of(handle), ended) == ("CANCELLED", ["request", "undo"])
    ((texts, requests, tokens),) = seen
    assert texts == ("go", None, "found", *["Once upon a time"] * streams)
    assert (requests, tokens > 3) == (1 + streams, streams)
    assert text_of(handle) == "Once upon a time" * streams


@pytest.mark.parametrize("other", ["agent", "wait"])
def test_a_cancel_stops_the_model_beside_other_tasks(ai, app, broker, other):
    ended, begun = [], []

    def on_answer():
        begun.append(True)
        if other == "wait" or len(begun) == 2:
            handle.cancel()

    agent = talker(ai, on_answer, ended)

    @app.workflow
    async def both():
        await asyncio.gather(
            agent.run("x"), agent.run("y") if other == "agent" else go.wait_async()
        )

    handle = both.submit()
    broker.run(app)
    count = 2 if other == "agent" else 1
    assert (state_of(handle), len(begun), len(ended)) == ("CANCELLED", count, count)
    assert text_of(handle) == "Once upon a time" * count


def test_a_request_in_an_undo_is_not_stopped(ai, app, broker):
    async def slow(messages, info):
        yield "We are "
        await asyncio.sleep(0.3)
        yield "sorry."

    agent = ai.agent(ai.FunctionModel(stream_function=slow))

    @app.workflow
    async def order():
        try:
            await go.wait_async()
        except taskq.CancelRequested:
            await agent.run("Apologize.")
            raise

    handle = order.submit()
    broker.run(app)
    handle.cancel()
    broker.run(app)
    assert (state_of(handle), text_of(handle)) == ("CANCELLED", "We are sorry.")


@pytest.mark.parametrize("cause", ["cancel", "failure"])
def test_an_undo_does_not_overtake_a_tool(ai, app, broker, cause):
    agent, events = ai.agent(ai.Script([("slow", {}), ("other", {})], "never")), []
    has_begun = threading.Event()

    @agent.tool_plain
    def slow():
        has_begun.set()
        time.sleep(0.3)
        events.append("slow")

    @agent.tool_plain(durable=False)
    async def other():
        await taskq.step_async("begun", has_begun.wait)
        await taskq.step_async("end", handle.cancel if cause == "cancel" else lambda: 1 / 0)
        await taskq.step_async("never", events.append, "never")

    @app.workflow(max_retries=0)
    async def ask():
        try:
            await agent.run("go")
        except taskq.CancelRequested, taskq.StepFailed:
            await taskq.step_async("undo", events.append, "undo")

    handle = ask.submit()
    broker.run(app)
    assert events == ["slow", "undo"]

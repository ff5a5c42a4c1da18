"""Model and tool calls are steps: a finished one is never made again."""

import asyncio
import base64
import os
from dataclasses import dataclass

import pytest

import taskq
from tests.integration.agents.workflows import BOTH_KINDS, asking, names_of, text_of
from tests.integration.workflows.conftest import deploy, error_of, state_of

go = taskq.Signal("go")


@BOTH_KINDS
def test_calls_are_made_once(ai, app, work, kind):
    model, keys = ai.Script([("double", {"n": 1}), ("double", {"n": 2})], "It is {}."), []

    def double(n: int) -> int:
        keys.append(taskq.current_task().step_key)
        return 2 * n

    handle = asking(app, ai.agent(model, tools=[double]), kind).submit()
    work()
    assert handle.result(0) == "It is 2 | 4." == text_of(handle)
    assert (len(model.requests), len(keys), len(set(keys))) == (2, 2, 2)
    assert sorted(names_of(app, handle)) == [
        *("a: model 1", "a: model 2", "a: tool 1.1 double", "a: tool 1.2 double")
    ]


def test_the_test_model_with_structured_output_and_history(ai, app, work):
    @dataclass
    class City:
        name: str
        size: int

    agent, ids = ai.agent(ai.TestModel(), output_type=City), set()

    @agent.tool_plain
    def look(name: str) -> City:
        return City(name, 5)

    @app.workflow
    async def chat():
        first = await agent.run("one")
        second = await agent.run("two", message_history=first.all_messages())
        assert isinstance(second.output, City)
        ids.add((first.run_id, second.run_id, second.conversation_id))
        await taskq.sleep_async("nap", 0)
        return [len(second.all_messages()), len(second.new_messages())]

    handle = chat.submit()
    work()
    assert (handle.result(0), len(ids)) == ([8, 3], 1)
    assert names_of(app, handle)[:4] == [
        "a: model 1",
        "a: tool 1.1 look",
        "a: model 2",
        "a#2: model 1",
    ]


def test_a_history_goes_through_a_restart(ai, app, broker):
    agent = ai.agent(ai.Script("fine"), stream=False)

    @app.workflow(max_retries=0)
    async def chat(history: str = "[]"):
        messages = ai.ModelMessagesTypeAdapter.validate_json(history)
        result = await agent.run("and?", message_history=messages)
        if not messages:
            taskq.restart(result.all_messages_json().decode())
        return len(result.all_messages())

    handle = chat.submit()
    broker.run(app)
    assert handle.result(0) == 4


def test_retries_that_the_model_is_asked_for(ai, app, work):
    turns = [[("pick", {"n": "x"})], [("pick", {"n": 1})], "bad", "good"]
    model = ai.Script(*[lambda: turns.pop(0)] * 4)
    agent, picked = ai.agent(model, retries=3), []

    @agent.tool_plain
    def pick(n: int):
        picked.append(n)
        raise ai.ModelRetry("too small")

    @agent.output_validator
    def check(text: str) -> str:
        if text == "bad":
            raise ai.ModelRetry("try harder")
        return text

    handle = asking(app, agent).submit()
    work()
    assert (handle.result(0), picked, len(model.requests)) == ("good", [1], 4)
    assert "too small" in model.requests[2]
    assert "try harder" in model.requests[3]
    assert text_of(handle) == "good"


def test_text_before_a_tool_call_stays_and_a_rejected_response_does_not(ai, app, broker):
    texts = iter(["Let me look. ", "rude", "Found."])

    async def respond(messages, info):
        yield next(texts)
        if len(messages) == 1:
            yield {1: ai.DeltaToolCall("look", "{}")}

    class Polite(ai.capabilities.AbstractCapability):
        async def after_model_request(self, ctx, *, request_context, response):
            if response.text == "rude":
                raise ai.exceptions.RetryModelRequest
            return response

    agent = ai.agent(ai.FunctionModel(stream_function=respond), Polite())

    @agent.tool_plain
    async def look():
        raise ai.ModelRetry("not there")

    handle = asking(app, agent).submit()
    broker.run(app)
    assert (handle.result(0), text_of(handle)) == ("Found.", "Let me look. Found.")


def test_a_redrive_asks_anew_after_the_last_rejected_answer(ai, app, broker):
    agent = ai.agent(ai.Script(*[iter(["bad", "worse", "good"]).__next__] * 2))

    @agent.output_validator
    async def check(text: str) -> str:
        if text != "good":
            raise ai.ModelRetry("try harder")
        return text

    handle = asking(app, agent).submit()
    broker.run(app)
    assert ("OutputRetriesExceeded" in error_of(handle), text_of(handle)) == (True, "")
    app.client.redrive([handle.id])
    broker.run(app)
    assert handle.result(0) == "good" == text_of(handle)


def test_usage_counts_once_with_agents_inside_tools(ai, app, work):
    inner = ai.agent(ai.Script("inner words"), name="inner")
    outer = ai.agent(ai.Script([("ask", {}), ("ask", {})], "done"))

    @outer.tool
    async def ask(ctx: ai.RunContext) -> str:
        await asyncio.sleep(0)
        return (await inner.run("hello", usage=ctx.usage)).output

    @app.workflow
    async def counted():
        usage = (await outer.run("go", usage_limits=ai.UsageLimits(request_limit=4))).usage
        return [usage.requests, usage.tool_calls]

    handle = counted.submit()
    work()
    assert (handle.result(0), len(inner.model.requests), text_of(handle)) == ([4, 2], 2, "done")


def test_a_tool_that_is_code_of_the_workflow(ai, app, work):
    inner = ai.agent(ai.Script("inner words"), name="inner", stream=False)
    outer = ai.agent(ai.Script([("ask", {}), ("ask", {})], "{}"), stream=False)

    @outer.tool(durable=False)
    async def ask(ctx: ai.RunContext) -> str:
        await taskq.sleep_async(f"nap {ctx.tool_call_id}", 0)
        return (await inner.run("hello")).output

    handle = asking(app, outer).submit()
    work()
    assert (handle.result(0), len(inner.model.requests)) == ("inner words | inner words", 2)


def test_a_limit_kills_the_task_without_retries(ai, app, broker):
    agent = ai.agent(ai.Script([("int", {})], "done"))
    agent.tool_plain(name="int")(lambda: 1)
    limits = ai.UsageLimits(request_limit=1)
    handle = asking(app, agent, options={"max_retries": 5}, usage_limits=limits).submit()
    assert broker.run(app) == 1
    assert "UsageLimitExceeded" in error_of(handle)


# --- names ----------------------------------------------------------------------------------------


def test_runs_side_by_side_find_their_steps_in_any_order(ai, app, broker):
    agent, slow = ai.agent(ai.Script("re {}"), stream=False), ["x"]

    @agent.output_validator
    async def ask_a_database(text: str) -> str:
        await asyncio.sleep(0.02 if text == f"re {slow[0]}" else 0)
        return text

    async def twice(prompt):
        return (await agent.run((await agent.run(prompt)).output)).output

    @app.workflow
    async def both():
        answers = await asyncio.gather(twice("x"), twice("y"))
        await go.wait_async()
        return answers

    handle = both.submit()
    broker.run(app)
    slow[0] = "y"
    go.send(handle)
    broker.run(app)
    assert (handle.result(0), len(agent.model.requests)) == (["re re x", "re re y"], 4)


def test_a_new_run_leaves_the_steps_of_a_slower_one_alone(ai, app, broker):
    agent, delays = ai.agent(ai.Script("re {}"), stream=False), {"x": 0, "y": 0}

    async def one(prompt):
        await asyncio.sleep(delays[prompt])
        if prompt == "y":
            await go.wait_async()
        return (await agent.run(prompt)).output

    @app.workflow
    async def both():
        return await asyncio.gather(one("x"), one("y"))

    handle = both.submit()
    broker.run(app)
    delays["x"] = 0.05
    go.send(handle)
    broker.run(app)
    assert (handle.result(0), agent.model.requests) == (["re x", "re y"], ["x", "y"])


@pytest.mark.parametrize("is_side_by_side", [False, True])
def test_a_deploy_changes_prompts_models_and_tools(ai, app, broker, caplog, is_side_by_side):
    calls = []

    def version(word, tools, **options):
        agent = ai.agent(ai.Script([("old", {})], word + " {}"), tools=tools, **options)

        async def ask():
            runs = [agent.run(f"{word} {number}") for number in range(2)]
            done = await asyncio.gather(*runs) if is_side_by_side else [await one for one in runs]
            await go.wait_async()
            return [one.output for one in [*done, await agent.run("more")]]

        return ask

    def old():
        calls.append("old")
        return len(calls)

    def new(): ...

    handle = app.workflow(name="ask")(version("first", [old])).submit()
    broker.run(app)
    deploy(app, "ask")(version("second", [new, old], stream=False))
    go.send(handle)
    broker.run(app)
    assert (sorted(handle.result(0)), len(calls)) == (["first 1", "first 2", "second 3"], 3)
    assert caplog.text.count("has another prompt than before") == 2


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ("wxy", "'a#2' of an agent has the prompt that is stored for 'a':"),
        ("y", "'a' of an agent has the prompt that is stored for 'a#2':"),
    ],
)
def test_a_deploy_that_adds_or_removes_a_run_kills_the_task(ai, app, broker, change, problem):
    agent, prompts = ai.agent(ai.Script("re {}"), stream=False), ["x", "y"]

    @app.workflow(max_retries=5)
    async def ask():
        done = [await agent.run(one, run_id=one if one == "named" else None) for one in prompts]
        await go.wait_async()
        return [one.output for one in done]

    handle = ask.submit()
    broker.run(app)
    prompts[:] = change
    go.send(handle)
    broker.run(app)
    assert problem in error_of(handle)
    prompts[:] = "named", "x", "y"
    app.client.redrive([handle.id])
    broker.run(app)
    assert (handle.result(0), len(agent.model.requests)) == (["re named", "re x", "re y"], 3)


def test_a_failed_run_may_be_repeated_with_its_prompt(ai, app, broker, caplog):
    agent = ai.agent(ai.Script(failing(ValueError())), stream=False)

    @app.workflow(max_retries=0)
    async def ask():
        with pytest.raises(taskq.StepFailed):
            await agent.run("go")
        return (await agent.run("go")).output

    handle = ask.submit()
    broker.run(app, replay=True)
    assert (handle.result(0), "another prompt" in caplog.text) == ("done", False)


def test_names_of_agents_and_runs(ai, app, broker):
    one = ai.agent(ai.Script("1"), stream=False)
    other = ai.agent(ai.Script("2"), name="long\n" * 60, stream=False)

    @app.workflow(max_retries=0)
    async def several():
        runs = [(one, "2"), (one, None), (other, None), (one, None), (one, "t-7")]
        outputs = [(await agent.run("", run_id=run_id)).output for agent, run_id in runs]
        await go.wait_async()
        return outputs

    handle = several.submit()
    broker.run(app)
    go.send(handle)
    broker.run(app)
    assert handle.result(0) == ["1", "1", "2", "1", "1"]
    names = [name.removesuffix(": model 1") for name in names_of(app, handle)[:5]]
    assert (names[:2], len(names[2]), names[3:]) == (["a#id 2", "a"], 100, ["a#2", "a#t-7"])


# --- failures -------------------------------------------------------------------------------------


def failing(*errors):
    left = list(errors)

    def turn():
        if left:
            raise left.pop(0)
        return "done"

    return turn


@BOTH_KINDS
def test_an_error_of_the_provider_gets_the_retries_of_the_task(ai, app, broker, kind):
    error = ai.exceptions.ModelHTTPError
    errors = error(503, "m"), error(429, "m", headers={"Retry-After": "90"})
    model = ai.Script([("int", {})], failing(*errors))
    agent = ai.agent(model)
    agent.tool_plain(name="int")(lambda: 1)
    handle = asking(app, agent, kind, options={"max_retries": 2, "backoff": 1}).submit()
    for secs, count in ((0, 2), (5, 3), (60, 3), (31, 4)):
        broker.advance(secs)
        broker.run(app)
        assert len(model.requests) == count
    assert handle.result(0) == "done"


def test_an_error_keeps_its_class_and_a_redrive_repeats_only_its_step(ai, app, work):
    errors = ai.exceptions
    error = errors.ModelHTTPError.for_category(
        errors.ModelRateLimitError, status_code=429, model_name="m", body="<p>\n" * 5000
    )
    model, seen = ai.Script([("int", {})], failing(error)), []
    agent = ai.agent(model)
    agent.tool_plain(name="int")(lambda: 1)

    @app.workflow(max_retries=0)
    async def ask():
        try:
            return (await agent.run("go")).output
        except errors.ModelRateLimitError as raised:
            seen.append(raised.status_code)
            raise

    handle = ask.submit()
    work()
    assert seen == [429]
    assert "'a: model 2'" in error_of(handle)
    app.client.redrive([handle.id])
    work()
    assert (handle.result(0), len(model.requests)) == ("done", 3)


def test_a_fallback_follows_a_stored_error(ai, app, work):
    requests = []

    async def break_off(messages, info):
        requests.append(messages)
        yield "half of "
        raise ai.exceptions.ModelConnectionError("m", "reset")

    first = ai.FunctionModel(stream_function=break_off)
    second = ai.Script("from the second")
    durability = ai.TaskqDurability(models={"second": second})
    agent = ai.Agent(
        first, name="a", capabilities=[ai.capabilities.ModelFallback(second), durability]
    )
    handle = asking(app, agent).submit()
    work()
    assert handle.result(0) == "from the second" == text_of(handle)
    assert len(requests) == 1


@BOTH_KINDS
def test_a_tool_that_fails_lets_the_others_end(ai, app, broker, kind):
    agent, calls, keys = ai.agent(ai.Script([("slow", {}), ("flaky", {})], "{}")), [], []

    @agent.tool_plain
    async def slow():
        calls.append("slow")
        await asyncio.sleep(0.02)
        return "slow"

    @agent.tool_plain
    async def flaky():
        keys.append(taskq.current_task().step_key)
        return 1 / (len(keys) - 1)

    handle = asking(app, agent, kind, options={"max_retries": 1, "backoff": 0}).submit()
    broker.run(app)
    assert (handle.result(0), calls, keys[0]) == ("slow | 1.0", ["slow"], keys[1])


def test_what_cannot_be_stored_or_wrapped_is_refused(ai, app, broker):
    agent = ai.agent(ai.Script([("thing", {})]), stream=False)
    agent.tool_plain(name="thing")(lambda: object())  # noqa: PLW0108
    handle = asking(app, agent, options={"max_retries": 5}).submit()
    late = ai.FunctionToolset([failing()], id="late")
    other = asking(app, agent, options={"name": "other"}, toolsets=[late]).submit()
    assert broker.run(app) == 2
    assert "cannot be stored as JSON" in error_of(handle)
    assert "'a: tool 1.1 thing'" in error_of(handle)
    assert "cannot be added at runtime with taskq" in error_of(other)


def test_another_thread_is_refused(ai, app, broker):
    agent = ai.agent(ai.Script("done"))

    @app.workflow
    async def ask():
        await asyncio.to_thread(agent.run_sync, "go")

    handle = ask.submit()
    broker.run(app)
    assert "cannot run in another thread" in error_of(handle)


# --- sizes ----------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_large_and_odd_values(ai, broker, codec):
    data, calls = os.urandom(2_500_000), []
    agent = ai.agent(ai.Script([("scan", {}), ("odd", {})], "done"))
    agent.tool_plain(name="odd")(lambda: 10**30)

    @agent.tool_plain
    def scan():
        calls.append("scan")
        return base64.b64encode(data).decode()

    with taskq.App(broker.url, codec=codec) as app:

        @app.workflow(max_retries=0)
        async def ask():
            result = await agent.run("go")
            await taskq.sleep_async("nap", 0)
            text, number = (part.content for part in result.all_messages()[2].parts)
            return [base64.b64decode(text) == data, number == 10**30]

        handle = ask.submit()
        broker.run(app)
        assert (handle.result(0), calls) == ([True, True], ["scan"])
        assert app.client.steps.read(handle.id).size < 1.5 * len(data)  # no history in later steps


# --- other ways to run ----------------------------------------------------------------------------


@pytest.mark.parametrize("form", ["stream", "events", "iter", "stream_sync"])
def test_the_streaming_forms(ai, app, broker, form):
    agent = ai.agent(ai.Script([("pay", {})], "It is {}."), ai.Approvals())
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "paid")

    async def awaiting():
        if form == "stream":
            async with agent.run_stream("go") as result:
                return [text async for text in result.stream_text()][-1]
        if form == "events":
            async with agent.run_stream_events("go") as events:
                return [event async for event in events][-1].result.output
        async with agent.iter("go") as run:
            async for _ in run:
                pass
        return run.result.output

    def blocking():
        return agent.run_stream_sync("go").get_output()

    handle = app.workflow(name="ask")(blocking if form == "stream_sync" else awaiting).submit()
    broker.run(app)
    assert state_of(handle) == "SCHEDULED"
    ai.pending_calls(handle)[0].signal.send(handle, True)
    broker.run(app)
    assert (handle.result(0), len(agent.model.requests)) == ("It is paid.", 2)
    assert text_of(handle) == "It is paid."


def test_a_handler_gets_each_event_once(ai, app, work):
    kinds = []

    async def handler(ctx, events):
        kinds.extend([event.event_kind async for event in events])

    durability = ai.TaskqDurability(event_stream_handler=handler)
    agent = ai.Agent(ai.Script([("int", {})], "done"), name="a", capabilities=[durability])
    agent.tool_plain(name="int")(lambda: 1)
    agent.run_sync("go")
    expected, kinds[:] = kinds[:], []
    handle = asking(app, agent).submit()
    work()
    assert (handle.result(0), text_of(handle), kinds) == ("done", "done", expected)


@pytest.mark.slow
def test_a_call_has_one_span(ai, app, work):
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    provider, spans = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    tracing = ai.capabilities.Instrumentation(ai.InstrumentationSettings(tracer_provider=provider))
    agent = ai.agent(ai.Script([("int", {})], "done"), tracing)
    agent.tool_plain(name="int")(lambda: 1)

    @app.workflow
    async def ask():
        await agent.run("go")
        await taskq.sleep_async("nap", 0)

    ask.submit()
    work()
    names = [span.name.partition(" ")[0] for span in spans.get_finished_spans()]
    assert (names.count("chat"), names.count("execute_tool")) == (2, 1)


def test_a_dynamic_toolset(ai, app, work):
    calls = []

    def double(n: int) -> int:
        calls.append(n)
        return 2 * n

    toolset = ai.DynamicToolset(lambda ctx: ai.FunctionToolset([double]), id="own")
    agent = ai.agent(ai.Script([("double", {"n": 4})], "{}"), toolsets=[toolset], stream=False)
    handle = asking(app, agent).submit()
    work()
    assert (handle.result(0), calls) == ("8", [4])


@BOTH_KINDS
def test_a_job_of_the_provider_is_polled_without_a_worker(ai, app, broker, kind):
    states, cancelled = ["suspended", "complete"], []

    class Patient(ai.FunctionModel):
        def continuation_delay(self, response):
            return 600

        async def cancel_suspended_response(self, response):
            cancelled.append(response)

    def respond(messages, info):
        state = states.pop(0)
        return ai.ModelResponse([ai.TextPart(state)], state=state, provider_response_id="job")

    handle = asking(app, ai.agent(Patient(respond), stream=False), kind).submit()
    broker.run(app)
    assert state_of(handle) == "SCHEDULED"
    broker.advance(601)
    broker.run(app)
    assert (handle.result(0), cancelled) == ("complete", [])


def test_outside_a_workflow(ai, app, broker):
    agent = ai.agent(ai.Script([("int", {})], "It is {}."))
    agent.tool_plain(name="int")(lambda: 1)
    assert agent.run_sync("go").output == "It is 1."
    assert asyncio.run(asking(app, agent)()) == "It is 1."
    assert asking(app, agent, "plain", options={"name": "plain"})() == "It is 1."
    handle = app.task(name="task")(lambda: agent.run_sync("go").output).submit()
    broker.run(app)
    assert (handle.result(0), names_of(app, handle)) == ("It is 1.", [])

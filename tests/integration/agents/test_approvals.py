"""A tool call that needs an answer suspends its workflow until a signal comes."""

import asyncio
import os
from datetime import timedelta

import pytest

import taskq
from taskq.messages import sealed
from tests.integration.agents.workflows import BOTH_KINDS, asking, text_of
from tests.integration.workflows.conftest import error_of, state_of

# These workflows are replayed when they wake. A replay after each step takes much longer.
WAKES_ANYWAY = pytest.mark.parametrize(
    "work", ["once", pytest.param("replayed", marks=pytest.mark.slow)], indirect=True
)


def refunding(ai, refunds, *amounts, stream=False, **options):
    model = ai.Script([("refund", {"amount": one}) for one in amounts], "{}")
    agent = ai.agent(model, ai.Approvals(**options), stream=stream)

    @agent.tool_plain(requires_approval=True)
    def refund(amount: int) -> str:
        refunds.append(amount)
        return f"refunded {amount}"

    return agent


@pytest.mark.lengthy
@BOTH_KINDS
@WAKES_ANYWAY
def test_calls_are_approved_changed_denied_and_timed_out(ai, app, broker, work, kind):
    refunds, told = [], []
    agent = refunding(
        ai,
        refunds,
        1,
        "2",
        3,
        4,
        5,
        timeout=timedelta(days=3),
        notify=told.append,
        stream=kind == "async",
    )
    handle = asking(app, agent, kind).submit()
    work()
    calls = ai.pending_calls(handle)
    assert calls == told
    assert [(one.tool, one.args["amount"]) for one in calls] == [("refund", n) for n in range(1, 6)]
    assert handle.status().suspended
    assert calls[0].signal_name in handle.status().waits.text

    broker.advance(timedelta(days=2))
    answers = [True, ai.Decision(True, args={"amount": 20}), False, ai.Decision(False, "Too much.")]
    for call, answer in reversed(list(zip(calls, answers, strict=False))):
        call.signal.send(call.task_id, answer, app=app)
    assert ai.pending_calls(handle) == calls[4:]
    work()
    assert (state_of(handle), refunds) == ("SCHEDULED", [])

    broker.advance(timedelta(days=1, seconds=1))
    work()
    assert handle.result(0).split(" | ") == [
        *("refunded 1", "refunded 20", "The tool call was denied.", "Too much."),
        "Nobody answered in time.",
    ]
    assert (sorted(refunds), len(told), len(agent.model.requests)) == ([1, 20], 5, 2)
    assert ai.pending_calls(handle) == []


@WAKES_ANYWAY
def test_a_tool_asks_for_approval_or_an_external_result(ai, app, work):
    model, calls = ai.Script([("pay", {}), ("scan", {})], "{}"), []
    agent = ai.agent(model, ai.Approvals(), stream=False)

    @agent.tool
    def pay(ctx: ai.RunContext) -> str:
        calls.append(ctx.tool_call_approved)
        if not ctx.tool_call_approved:
            raise ai.ApprovalRequired({"why": "large"})
        return "paid"

    @agent.tool_plain
    def scan() -> str:
        raise ai.CallDeferred({"job": 7})

    @app.workflow
    async def ask():
        result = await agent.run("go")
        return [result.output, result.all_messages()[2].parts[0].answered_by]

    handle = ask.submit()
    work()
    approval, external = asyncio.run(ai.pending_calls_async(handle))
    assert (approval.kind, approval.metadata) == ("approval", {"why": "large"})
    assert (external.kind, external.metadata) == ("external", {"job": 7})
    app.client.steps.signal(handle.id, approval.signal_name, b'{"approved": true, "by": "Ann"}')
    external.signal.send(handle, {"pages": 3})
    work()
    assert (handle.result(0), calls) == (["paid | {'pages': 3}", "Ann"], [False, True])


def test_an_unclear_answer_approves_nothing(ai, app, broker):
    handle = asking(app, refunding(ai, refunds := [], 1)).submit()
    broker.run(app)
    (call,) = ai.pending_calls(handle)
    for value in (b"null", b'"yes"', b"1", b'{"approved": "no"}', b'{"approved": true, "arg": {}}'):
        app.client.steps.signal(handle.id, call.signal_name, value)
        broker.run(app)
        assert call.signal_name in error_of(handle)
        app.client.redrive([handle.id])
    broker.run(app)
    assert (ai.pending_calls(handle), refunds) == ([call], [])


def test_an_old_approval_does_not_count_after_a_redrive(ai, app, broker):
    agent = refunding(ai, refunds := [], 1)
    agent.output_validator(lambda text: 1 / 0)
    handle = asking(app, agent).submit()
    broker.run(app)
    (call,) = ai.pending_calls(handle)
    for _ in range(2):  # a double click
        call.signal.send(handle, True)
    broker.run(app)
    app.client.steps.redrive(handle.id, from_step="a: model 1")
    broker.run(app)
    assert (len(ai.pending_calls(handle)), refunds) == (1, [1])


@BOTH_KINDS
@WAKES_ANYWAY
def test_a_cancel_while_it_waits(ai, app, work, kind):
    handle = asking(app, refunding(ai, refunds := [], 1, 2, stream=True), kind).submit()
    work()
    handle.cancel()
    assert ai.pending_calls(handle) == []
    work()
    assert (state_of(handle), refunds) == ("CANCELLED", [])


def test_a_cancel_lets_the_tools_end_and_the_workflow_compensate(ai, app, work):
    agent, done = ai.agent(ai.Script([("book", {}), ("book", {})], "never")), []

    @agent.tool_plain
    def book():
        handle.cancel()
        done.append("book")

    @app.workflow
    async def ask():
        try:
            await agent.run("go")
        except taskq.CancelRequested:
            await taskq.step_async("undo", done.append, "undo")
            raise

    handle = ask.submit()
    work()
    assert (state_of(handle), done[0], done[-1]) == ("CANCELLED", "book", "undo")
    assert (done.count("undo"), len(agent.model.requests)) == (1, 1)


def test_two_agents_wait_side_by_side(ai, app, broker):
    agent = refunding(ai, refunds := [], 1)

    @app.workflow
    async def both():
        return [one.output for one in await asyncio.gather(agent.run("x"), agent.run("y"))]

    handle = both.submit()
    broker.run(app)
    for call, answer in zip(ai.pending_calls(handle), (True, False), strict=True):
        assert state_of(handle) == "SCHEDULED"
        call.signal.send(handle, answer)
        broker.run(app)
    assert (sorted(handle.result(0)), refunds) == (["The tool call was denied.", "refunded 1"], [1])


def test_without_approvals_the_run_ends_with_its_requests(ai, app, work):
    agent = ai.agent(
        ai.Script([("pay", {})], "{}"), output_type=[str, ai.DeferredToolRequests], stream=False
    )
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "paid")

    @app.workflow
    async def ask():
        first = await agent.run("go")
        results, history = first.output.build_results(approve_all=True), first.all_messages()
        return (await agent.run(message_history=history, deferred_tool_results=results)).output

    handle = ask.submit()
    work()
    assert handle.result(0) == "paid"


@pytest.mark.parametrize("is_answered", [True, False])
def test_the_handler_of_the_library_gets_a_token(ai, app, broker, is_answered):
    asked = []

    def hand_on(ctx, requests, token):
        asked.append((token, requests.approvals[0].tool_call_id))

    handler = ai.capabilities.HandleDeferredToolCalls(hand_on, timeout=timedelta(hours=1))
    agent = ai.agent(ai.Script([("pay", {})], "{}"), handler, stream=False)
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "paid")
    handle = asking(app, agent).submit()
    broker.run(app)
    task_id, name = asked[0][0].split("/")
    if is_answered:
        taskq.Signal(name).send(task_id, {"approvals": {asked[0][1]: True}}, app=app)
    broker.advance(3601)
    broker.run(app)
    assert handle.result(0).startswith("paid" if is_answered else "No decision")
    assert len(asked) == 1


@pytest.mark.slow
@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_an_encrypted_agent_with_a_large_call(ai, broker, codec):
    text = os.urandom(1_000_000).hex()
    agent = ai.agent(ai.Script([("send", {"text": text})], "{}"), ai.Approvals())
    agent.tool_plain(name="send", requires_approval=True)(lambda text: f"sent {len(text)}")
    keys = taskq.Encrypted([taskq.Encrypted.create_key()], codec=codec)
    with taskq.App(broker.url, codec=keys) as app:
        handle = asking(app, agent).submit()
        broker.run(app)
        (call,) = ai.pending_calls(handle)
        assert call.args == {"text": text}
        call.signal.send(handle, True)
        broker.run(app)
        assert handle.result(0) == "sent 2000000" == text_of(handle)
        steps = app.client.steps.read(handle.id).steps
        assert {bool(sealed.key_id_of(one.value)) for one in steps if one.kind == "step"} == {True}


def test_hidden_calls_and_wrong_options(ai, app, broker):
    handle = asking(app, refunding(ai, [], 1), options={"hide_args": True}).submit()
    broker.run(app)
    with pytest.raises(taskq.TaskqError, match="hide_args"):
        ai.pending_calls(handle)
    with pytest.raises(ValueError, match="timeout"):
        ai.Approvals(timeout=-1)
    with pytest.raises(TypeError, match="notify"):
        ai.Approvals(notify="ann@example.com")


def test_calls_that_the_workflow_has_given_up_are_not_pending(ai, app, broker):
    agent, stopped = refunding(ai, [], 1, 2), taskq.Signal("stopped")

    @app.workflow
    async def flow():
        answering = asyncio.create_task(agent.run("go"))
        async for _ in stopped.each():
            answering.cancel()

    handle = flow.submit()
    for count in (2, 0, 0):
        broker.run(app)
        assert (len(ai.pending_calls(handle)), state_of(handle)) == (count, "SCHEDULED")
        stopped.send(handle)


def test_a_handler_that_waits_for_signals_gets_one_for_each_call(ai, app, broker):
    refunds, approved = [], taskq.Signal("approved", bool)

    @app.workflow
    async def flow():
        numbers = iter(range(9))

        async def decide(_, requests):
            answer = await approved.wait_async(name=f"approval {next(numbers)}")
            return requests.build_results(approvals={requests.approvals[0].tool_call_id: answer})

        model = ai.Script([("refund", {"amount": 1})], [("refund", {"amount": 2})], "{}")
        agent = ai.agent(model, ai.capabilities.HandleDeferredToolCalls(decide), stream=False)

        @agent.tool_plain(requires_approval=True)
        def refund(amount: int) -> None:
            refunds.append(amount)

        await agent.run("go")

    handle = flow.submit()
    for answer in (True, False):
        broker.run(app)
        approved.send(handle, answer)
    broker.run(app)
    assert (state_of(handle), refunds) == ("COMPLETED", [1])

"""Code around the steps of an agent says something else at a wake, and the outcomes stay."""

import dataclasses
import itertools
import time
from collections.abc import Iterable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID, uuid4

import pydantic
import pytest

import taskq
from tests.integration.agents.workflows import BOTH_KINDS, asking
from tests.integration.workflows.conftest import error_of, state_of

go = taskq.Signal("go")

REFUSALS = ["type", "args_validator", "prepare", "filter", "validate hook", "execute hook"]
DEFERRALS = ["predicate", "kind", "deferring hook", "deferring validator"]


class Bank:
    """An agent whose tool `pay` has a guard. That objects to the amounts in `barred`."""

    def __init__(self, ai, guard, *turns, more=(), **options):
        self.barred, self.paid, self.ai, self.guard = set(), [], ai, guard
        bank = self

        def pay(amount: int) -> str:
            self.paid.append(amount)
            return f"paid {amount}"

        class Hooks(ai.capabilities.AbstractCapability):
            async def after_tool_validate(self, ctx, *, call, tool_def, args):
                bank.check("validate hook", args.get("amount"), ai.ModelRetry("no"))
                return args

            async def before_tool_execute(self, ctx, *, call, tool_def, args):
                amount = args.get("amount")
                bank.check("execute hook", amount, ai.exceptions.ToolFailed("no"))
                bank.check("cache", amount, ai.exceptions.SkipToolExecution("cached"))
                if not ctx.tool_call_approved:
                    bank.check("deferring hook", amount, ai.ApprovalRequired())
                return args

        check = pydantic.AfterValidator(lambda n: self.check("type", n, ValueError("no")))
        pay.__annotations__["amount"] = Annotated[int, check]
        tools = ai.FunctionToolset(id="bank")
        validator = self._validate if "validator" in guard else None
        tools.add_function(pay, prepare=self._prepare, args_validator=validator)
        if guard == "dynamic":
            empty, full = ai.FunctionToolset(), tools
            tools = ai.DynamicToolset(lambda ctx: empty if self.barred else full, id="own")
        tools = tools.filtered(lambda ctx, tool: not (guard == "filter" and self.barred))
        tools = tools.approval_required(
            lambda ctx, tool, args: guard == "predicate" and args["amount"] in self.barred
        )
        self.model = ai.Script(*turns)
        self.agent = ai.agent(
            self.model, Hooks(), *more, toolsets=[tools.prefixed("my")], stream=False, **options
        )

    def check(self, guard, amount, error):
        if guard == self.guard and amount in self.barred:
            raise error
        return amount

    def _validate(self, ctx, amount):
        self.check("args_validator", amount, self.ai.ModelRetry("no"))
        if not ctx.tool_call_approved:
            self.check("deferring validator", amount, self.ai.ApprovalRequired())

    def _prepare(self, ctx, tool):
        if self.barred and self.guard == "kind":
            return dataclasses.replace(tool, kind="unapproved")
        return None if self.barred and self.guard == "prepare" else tool


def pays(*amounts):
    return [("my_pay", {"amount": one}) for one in amounts]


def sleeper(app, agent, seen, kind="async"):
    """A workflow that waits after its agent. `seen` gets what each of its runs has seen."""

    def note(result):
        parts = [part for one in result.all_messages() for part in one.parts]
        told = [(one.outcome, one.content) for one in parts if one.part_kind == "tool-return"]
        seen.append((result.output, told, result.usage.requests, result.usage.tool_calls))

    async def awaiting():
        note(await agent.run("go"))
        await go.wait_async()

    def blocking():
        note(agent.run_sync("go"))
        go.wait()

    return app.workflow(name="ask", max_retries=0)(awaiting if kind == "async" else blocking)


@pytest.mark.parametrize(
    ("guard", "kind"),
    [*((one, "async") for one in [*REFUSALS, *DEFERRALS, "cache", "dynamic"]), ("type", "plain")],
)
def test_a_finished_call_stays_finished(ai, app, broker, guard, kind):
    bank, seen = Bank(ai, guard, pays(1), pays(2), "{}", more=[ai.Approvals()]), []
    handle = sleeper(app, bank.agent, seen, kind).submit()
    broker.run(app)
    bank.barred = {1, 2}
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), bank.paid, len(bank.model.requests)) == ("COMPLETED", [1, 2], 3)
    assert seen == [("paid 2", [("success", "paid 1"), ("success", "paid 2")], 3, 2)] * 2


@pytest.mark.parametrize("guard", [*REFUSALS, "dynamic"])
def test_a_refused_call_stays_refused(ai, app, broker, guard):
    bank, seen = Bank(ai, guard, pays(1), "sorry", more=[ai.Approvals()]), []
    bank.barred = {1}
    handle = sleeper(app, bank.agent, seen).submit()
    broker.run(app)
    bank.barred = set()
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), bank.paid, len(bank.model.requests)) == ("COMPLETED", [], 2)
    assert seen[0] == seen[1]


def test_a_call_that_a_hook_has_answered_is_not_made_later(ai, app, broker):
    bank = Bank(ai, "cache", pays(1), "{}")
    bank.barred = {1}
    handle = sleeper(app, bank.agent, seen := []).submit()
    broker.run(app)
    bank.barred = set()
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), bank.paid, seen[0]) == ("COMPLETED", [], seen[1])


@pytest.mark.parametrize("guard", DEFERRALS)
@pytest.mark.parametrize("answer", [True, False])
def test_a_call_that_was_asked_for_waits_for_its_answer(ai, app, broker, guard, answer):
    bank = Bank(ai, guard, pays(1), "{}", more=[ai.Approvals()])
    bank.barred = {1}
    handle = asking(app, bank.agent).submit()
    broker.run(app)
    bank.barred = set()
    go.send(handle)  # it only wakes the workflow
    broker.run(app)
    (call,) = ai.pending_calls(handle)
    assert bank.paid == []
    call.signal.send(handle, answer)
    broker.run(app)
    assert handle.result(0) == ("paid 1" if answer else "The tool call was denied.")
    assert bank.paid == [1] * answer


@pytest.mark.parametrize("guard", ["type", "prepare", "filter", "validate hook"])
def test_an_approved_and_finished_call_stays_finished(ai, app, broker, guard):
    bank, seen = Bank(ai, "predicate", pays(1), "{}", more=[ai.Approvals()]), []
    bank.barred = {1}
    handle = sleeper(app, bank.agent, seen).submit()
    broker.run(app)
    ai.pending_calls(handle)[0].signal.send(handle, True)
    broker.run(app)
    bank.guard = guard
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), bank.paid) == ("COMPLETED", [1])
    assert seen == [("paid 1", [("success", "paid 1")], 2, 1)] * 2


def test_an_approved_call_whose_tool_is_withdrawn_is_not_made(ai, app, broker):
    bank = Bank(ai, "predicate", pays(1), "{}", more=[ai.Approvals()])
    bank.barred = {1}
    handle = asking(app, bank.agent).submit()
    broker.run(app)
    bank.guard = "prepare"
    ai.pending_calls(handle)[0].signal.send(handle, True)
    broker.run(app)
    assert ("no longer available" in handle.result(0), bank.paid) == (True, [])


def test_a_new_need_for_approval_holds_for_the_calls_that_are_not_made_yet(ai, app, broker):
    bank = Bank(ai, "type", [*pays(1, 2), ("wait", {})], "{}", more=[ai.Approvals()])
    bank.agent.tool_plain(name="wait", requires_approval=True)(lambda: "waited")
    bank.barred = {2}
    handle = asking(app, bank.agent).submit()
    broker.run(app)
    bank.guard = "kind"
    go.send(handle)
    broker.run(app)
    waiting = [(one.tool, one.args) for one in ai.pending_calls(handle)]
    assert (waiting, bank.paid) == ([("wait", {}), ("my_pay", {"amount": 2})], [1])


@pytest.mark.parametrize("has_approvals", [True, False])
@pytest.mark.parametrize("first", [True, False])
def test_a_handler_that_changes_its_mind(ai, app, broker, first, has_approvals):
    answers = itertools.chain([first], itertools.repeat(not first))

    def decide(ctx, requests):
        ids = [one.tool_call_id for one in requests.approvals]
        return requests.build_results(approvals=dict.fromkeys(ids, next(answers)))

    more = [ai.capabilities.HandleDeferredToolCalls(decide), *[ai.Approvals()] * has_approvals]
    bank, seen = Bank(ai, "predicate", pays(1), "{}", more=more), []
    bank.barred = {1}
    handle = sleeper(app, bank.agent, seen).submit()
    broker.run(app)
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), bank.paid, seen[0]) == ("COMPLETED", [1] * first, seen[1])


@BOTH_KINDS
@pytest.mark.parametrize("streams", [False, True])
def test_an_agent_that_waits_does_not_wake_by_itself(ai, app, broker, kind, streams):
    model = ai.Script([("pay", {}), ("pay", {}), ("rest", {})], "{}")
    agent = ai.agent(model, ai.Approvals(), stream=streams)
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "paid")

    @agent.tool_plain(durable=False)
    async def rest():
        if kind == "async":
            await go.wait_async()

    handle = asking(app, agent, kind).submit()
    for _ in range(2):
        assert broker.run(app) == 1
        broker.advance(3600)
        assert (broker.run(app), handle.status().suspended) == (0, True)
        go.send(handle)


def test_a_handler_cannot_approve_what_a_person_was_asked(ai, app, broker):
    is_lax = []

    def decide(ctx, requests):
        return requests.build_results(approve_all=True) if is_lax else None

    more = [ai.capabilities.HandleDeferredToolCalls(decide), ai.Approvals()]
    bank = Bank(ai, "predicate", pays(1), "{}", more=more)
    bank.barred = {1}
    handle = asking(app, bank.agent).submit()
    broker.run(app)
    is_lax.append(True)
    ai.pending_calls(handle)[0].signal.send(handle, False)
    broker.run(app)
    assert (handle.result(0), bank.paid) == ("The tool call was denied.", [])


def test_hooks_still_change_a_stored_result(ai, app, broker):
    class Redacting(ai.capabilities.AbstractCapability):
        async def after_tool_execute(self, ctx, *, call, tool_def, args, result):
            return result.replace("1", "*")

    bank, seen = Bank(ai, "prepare", pays(1), "{}", more=[Redacting()]), []
    handle = sleeper(app, bank.agent, seen).submit()
    broker.run(app)
    bank.barred = {1}
    go.send(handle)
    broker.run(app)
    assert [told for _, told, _, _ in seen] == [[("success", "paid *")]] * 2


# --- approved arguments ---------------------------------------------------------------------------

rates = [2]


class Line(pydantic.BaseModel, frozen=True):
    dollars: int
    euros: Decimal | None = pydantic.Field(None, alias="inEuros")
    key: UUID = pydantic.Field(default_factory=uuid4)

    @pydantic.model_validator(mode="before")
    @classmethod
    def convert(cls, data):
        return {**data, "inEuros": data["dollars"] * rates[0]}


@dataclasses.dataclass
class Order:
    lines: list[Line]
    tags: set[str]
    at: datetime = dataclasses.field(default_factory=lambda: datetime.now(UTC))


@pytest.fixture
def shop(ai):
    def make(*more, **options):
        order = {"lines": [{"dollars": 100}], "tags": ["a", "b", "c"]}
        model = ai.Script([("buy", {"order": order, "fee": 1})], "{}")
        agent, bought = ai.agent(model, *more, stream=False, **options), []

        @agent.tool_plain(requires_approval=True)
        def buy(order: Order, fee: Annotated[int, pydantic.AfterValidator(lambda n: n * rates[0])]):
            bought.append({"order": order, "fee": fee})
            return "bought"

        return agent, bought

    rates[0] = 2
    return make


def assert_same(bought, shown):
    ((order, fee),) = [one.values() for one in bought]
    (line,) = order.lines
    assert (line.euros, fee, order.tags) == (Decimal(200), 2, {"a", "b", "c"})
    assert line.key == UUID(shown["order"]["lines"][0]["key"])
    assert order.at == datetime.fromisoformat(shown["order"]["at"])


@BOTH_KINDS
@pytest.mark.parametrize("is_sent_back", [False, True])
def test_a_tool_gets_the_arguments_that_were_approved(ai, app, broker, shop, kind, is_sent_back):
    agent, bought = shop(ai.Approvals())
    handle = asking(app, agent, kind).submit()
    broker.run(app)
    (call,) = ai.pending_calls(handle)
    rates[0] = 3
    call.signal.send(handle, ai.Decision(True, args=call.args if is_sent_back else None))
    broker.run(app)
    assert_same(bought, call.args)


def test_so_does_one_that_the_workflow_approves(ai, app, broker, shop):
    (agent, bought), shown = shop(output_type=[str, ai.DeferredToolRequests]), []

    @app.workflow
    async def ask():
        first = await agent.run("go")
        shown.extend(first.output.validated_args.values())
        await go.wait_async()
        results, history = first.output.build_results(approve_all=True), first.all_messages()
        return (await agent.run(message_history=history, deferred_tool_results=results)).output

    handle = ask.submit()
    broker.run(app)
    rates[0] = 3
    go.send(handle)
    broker.run(app)
    assert (handle.result(0), shown[0]["fee"], shown[1]["fee"]) == ("bought", 2, 2)
    assert_same(bought, shown[0])


def test_arguments_that_cannot_be_restored_are_not_used(ai, app, broker):
    class Price(pydantic.BaseModel):
        dollars: int

        @pydantic.model_serializer
        def in_euros(self):
            return {"euros": self.dollars * rates[0]}

    agent, paid = ai.agent(ai.Script([("pay", {"dollars": 1})], "{}"), ai.Approvals()), []

    @agent.tool_plain(requires_approval=True)
    def pay(price: Price):
        paid.append(price)

    handle = asking(app, agent).submit()
    broker.run(app)
    rates[0] += 1
    ai.pending_calls(handle)[0].signal.send(handle, True)
    broker.run(app)
    assert ("a new approval" in handle.result(0), paid) == (True, [])


def approve(ai, app, broker, tool, args, answer=lambda shown: True):
    """Approves a call after the rate has changed, and lets it be retried."""
    agent = ai.agent(ai.Script([(tool.__name__, args)], "{}"), ai.Approvals())
    agent.tool_plain(requires_approval=True)(tool)
    rates[0] = 2
    handle = asking(app, agent, options={"max_retries": 1}).submit()
    broker.run(app)
    (call,) = ai.pending_calls(handle)
    call.signal.send(handle, answer(call.args))
    for _ in range(2):
        rates[0] += 1
        broker.run(app)
        broker.advance(60)
    return handle.result(0)


Converted = Annotated[int, pydantic.AfterValidator(lambda n: n * rates[0])]


def test_a_computed_field_may_change_before_the_approval(ai, app, broker):
    class Invoice(pydantic.BaseModel, alias_generator=str.upper):
        amount: Converted

        @pydantic.computed_field
        def days_left(self) -> int:
            return 10 - rates[0]

    def pay(invoices: list[Invoice]):
        return f"paid {invoices[0].amount}"

    assert approve(ai, app, broker, pay, {"invoices": [{"AMOUNT": 100}]}) == "paid 200"


class Batch(pydantic.BaseModel):
    amounts: Iterable[Converted]
    fee: Converted = 0


def test_an_approved_iterable_has_its_members(ai, app, broker):
    def pay(amounts: Iterable[Converted], batches: list[Batch]):
        return str([*amounts, *batches[0].amounts, batches[0].fee])

    args = {"amounts": [1, 2], "batches": [{"amounts": [3], "fee": 4}]}
    assert approve(ai, app, broker, pay, args) == "[2, 4, 6, 8]"


def test_a_part_of_an_approved_argument_may_refer_to_its_owner(ai, app, broker):
    class Price(pydantic.BaseModel):
        owner: Any = pydantic.Field(None, exclude=True)
        amount: Converted

        def model_post_init(self, _):
            self.owner = self

    def pay(price: Price):
        return f"paid {price.amount}"

    assert approve(ai, app, broker, pay, {"amount": 1}) == "paid 2"


def test_an_iterable_in_an_output_has_its_members(ai, app, broker):
    agent = ai.agent(ai.Script([("final_result", {"amounts": [1]})]), output_type=Batch)
    seen, rates[0] = [], 2

    @app.workflow
    async def ask():
        seen.append(list((await agent.run("go")).output.amounts))
        await go.wait_async()

    handle = ask.submit()
    broker.run(app)
    go.send(handle)
    broker.run(app)
    assert seen == [[2], [2]]


def test_an_answer_that_changes_one_argument_keeps_the_others(ai, app, broker):
    paid = []

    def pay(
        euros: Converted,
        fee: Converted,
        key: Annotated[UUID, pydantic.Field(default_factory=uuid4)],
    ):
        paid.append((euros, fee, key))
        assert len(paid) > 1

    def answer(shown):
        return ai.Decision(True, args={"euros": shown["euros"], "fee": 5})

    approve(ai, app, broker, pay, {"euros": 100, "fee": 1}, answer)
    assert paid == [(200, 15, paid[0][2])] * 2


def test_values_are_restored_with_their_types(ai):
    from taskq.contrib.pydantic_ai.arguments import data_of, restored

    class Loose(pydantic.BaseModel, extra="allow"):
        day: date | None = None
        days: list[date] = []
        anything: Any = None

    today, days = date(2030, 1, 2), pydantic.RootModel[list[date]]
    for before, now in [
        (Loose(day=today), Loose()),
        (Loose(), Loose(day=today)),
        (Loose(days=[today]), Loose()),
        (Loose(anything={"a": 1}, more=1.5), Loose(anything="b", more=2)),
        (days([today]), days([])),
        ({1: (today, "a")}, {1: (date.min, "b")}),
        ([today, today], [date.min]),
    ]:
        assert restored(now, data_of(before)) == before
    assert restored(thing := object(), data_of(object())) is thing
    with pytest.raises(ValueError, match="no NoneType"):
        restored(None, data_of(today))


# --- answers --------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_structured", [False, True])
@pytest.mark.parametrize("change", [str, str.upper])
@pytest.mark.parametrize("later", [set(), {"bad", "good"}])
def test_an_answer_stays_accepted_or_rejected(ai, app, broker, is_structured, change, later):
    turns = [[("final_result", {"response": [one]})] for one in ("bad", "good")]
    model = ai.Script(*[iter(turns if is_structured else ["bad", "good"]).__next__] * 2)
    agent = ai.agent(model, stream=False, output_type=list[str] if is_structured else str)
    barred, seen = [{"bad"}], []

    @agent.output_validator
    def check(output):
        if (text := "".join(output)) in barred[0]:
            raise ai.ModelRetry("try harder")
        return output if change is str else change(text)

    handle = sleeper(app, agent, seen).submit()
    broker.run(app)
    barred[0] = later
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), len(model.requests), seen[0]) == ("COMPLETED", 2, seen[1])
    assert "".join(seen[0][0]) == change("good")


@pytest.mark.parametrize("is_list", [False, True])
def test_the_date_in_an_answer_may_pass(ai, app, broker, is_list):
    class Reminder(pydantic.BaseModel):
        at: pydantic.FutureDatetime
        key: UUID = pydantic.Field(default_factory=uuid4)

    def answer():
        data = {"at": (datetime.now(UTC) + timedelta(seconds=1)).isoformat()}
        return [("final_result", {"response": [data]} if is_list else data)]

    agent = ai.agent(ai.Script(answer), output_type=list[Reminder] if is_list else Reminder)
    handle = sleeper(app, agent, seen := []).submit()
    broker.run(app)
    time.sleep(1)
    go.send(handle)
    broker.run(app)
    assert (state_of(handle), len(agent.model.requests), seen[0]) == ("COMPLETED", 1, seen[1])


def test_an_answer_keeps_its_generated_values_or_says_why_it_cannot(ai, app, broker):
    class Ticket(pydantic.BaseModel):
        size: Annotated[int, pydantic.AfterValidator(lambda n: n if rates[0] else int("x"))]
        key: UUID = pydantic.Field(default_factory=uuid4)

    rates[0], model = 2, ai.Script([("final_result", {"size": 1})])
    handle = sleeper(app, ai.agent(model, output_type=Ticket), seen := []).submit()
    broker.run(app)
    rates[0] = 0
    go.send(handle)
    broker.run(app)
    assert "has accepted its answer before" in error_of(handle)
    rates[0] = 2
    app.client.redrive([handle.id])
    broker.run(app)
    assert (state_of(handle), len(model.requests), seen[0]) == ("COMPLETED", 1, seen[1])


@pytest.mark.parametrize("form", ["wrapped", "of the run"])
def test_the_capability_may_be_wrapped_or_given_to_a_run(ai, app, broker, form):
    own, is_there = ai.TaskqDurability(), [True]
    wrapped = [ai.capabilities.WrapperCapability(own)] if form == "wrapped" else []
    agent = ai.Agent(ai.Script([("int", {})], "{}"), name="a", capabilities=wrapped)
    agent.tool_plain(name="int", prepare=lambda ctx, tool: tool if is_there else None)(lambda: 1)

    @app.workflow(max_retries=0)
    async def ask():
        result = await agent.run("go", capabilities=None if wrapped else [own])
        await go.wait_async()
        return result.all_messages()[2].parts[0].content

    handle = ask.submit()
    broker.run(app)
    is_there.clear()
    go.send(handle)
    broker.run(app)
    assert handle.result(0) == 1

"""Generates a realistic order workflow, and a schedule of events and faults for it.

A program is the Python source of a coroutine. Its synchronous form is made by deleting `async` and
`await`.

Every program must be correct as long as taskq keeps its promises, so some patterns are never
generated. For example, if a child task charges the customer while a parallel step fails, the charge
could happen after the refund.
"""

import re
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from string import ascii_lowercase
from textwrap import indent
from typing import NamedTuple

import taskq

MAX_RETRIES = 2
# Releases lack these.
HAS_SHIELD, HAS_PATCHED = hasattr(taskq, "shield"), hasattr(taskq, "patched")
HAS_OPTIONS = hasattr(taskq.step, "options")
HAS_MAILBOX = hasattr(taskq, "each")
# The comment at the end of the lines that a deploy adds.
ADDED = "  # added by the deploy"

ORDER = """\
@app.task
def bill(what: str) -> str:
    return call(what)

@app.task
def chore(what: str) -> str:
    return call(what)

@app.workflow(name="order")
async def order(basket: Basket, laps: int) -> list[str] | None:
    saw(f"basket {{laps}}", basket.id)
{body}
"""
CLERK = """\
@app.workflow(name="clerk", unique=True)
async def clerk() -> None:
    async for what in wished.each(idle=30):
        wished.answer(await taskq.step_async(what, call, what))
        {leave}

"""
LAP = """\
if laps:
    with suppress(TimeoutError):
        saw(f"lap {laps}", await noted.wait_async(name="lap", timeout=90))
    await taskq.step_async("count", call, f"count {laps}")
    taskq.restart(basket, laps - 1)"""
LISTENER = """\
async def listen():
    for n in range(100):
        saw(f"note {n}", note := await noted.wait_async(name=f"note {n}"))
        await taskq.step_async(f"file {note.id}", call, f"file {note.text}")
listener = asyncio.create_task(listen())"""


class Event(NamedTuple):
    """Something that happens once, when the order comes to a place.

    A place is a call such as "charge a", the start of a run ("run 3"), or a time without work,
    before the clock moves on ("pause 2") or after it ("wake 2").
    """

    place: str
    kind: str
    # Of a note or a wish: its text, which is also its key.
    text: str = ""


class Program(NamedTuple):
    """What a seed stands for."""

    # The code after the deploy.
    source: str
    laps: int
    # Whether the workflow starts again from the top after each step.
    replays: bool
    # Whether senders leave out the ids of the basket and the notes, so that workers make them.
    omits_ids: bool
    schedule: list[Event]
    # By call, the attempts of steps that have options of their own.
    attempts: dict[str, int]

    def before_deploy(self) -> str:
        """The code with which the order begins."""
        return re.sub(f".*{ADDED}\n", "", self.source)


def draw(seed: int) -> Program:
    """The same program for the same seed, as long as taskq has the same features."""
    writer = _Writer(Random(seed))
    source = writer.order()
    schedule = writer.schedule(source)
    replays, omits_ids = writer.chance(0.2), writer.chance(0.25)
    return Program(source, writer.laps, replays, omits_ids, schedule, writer.attempts)


def _block(head: str, *lines: str) -> str:
    return f"{head}:\n{indent(_lines(*lines), '    ')}"


def _lines(*lines: str) -> str:
    return "\n".join(filter(None, lines))


class _Writer:
    """Each shape is a method that returns its lines. `owed` lists what the undo must refund."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.is_async = self.chance(0.7)
        self.laps = random.choice([0, 0, 0, 1, 2])
        self.attempts: dict[str, int] = {}
        self._names = (f"{one}{n or ''}" for n in count() for one in ascii_lowercase)
        self._places = [f"count {lap + 1}" for lap in range(self.laps)]
        self._items: list[str] = []
        self._has_billed = self._has_wishes = self._has_asked = False

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def one_of(self, *shapes: Callable[[], str]) -> str:
        return self.random.choice(shapes)()

    def order(self) -> str:
        listens = self.is_async and self.chance(0.35)
        start = [LAP if self.laps else "", LISTENER if listens else "", "owed = []"]
        if self.chance(0.5):
            start.append(self.charge())  # before the `try`: nobody refunds it if it raises
        body = [self.part() for _ in range(self.random.randint(1, 3))]
        if self.chance(0.3):
            body.append(f"await {self.declined()}")
        last = [self.work("pack"), self.work("ship")]
        if listens:
            last.insert(self.random.randint(0, 2), "listener.cancel()")
        body += last
        saga = _lines(*start, _block("try", *body, "return owed"), self.undo())
        source = ORDER.format(body=indent(saga, "    "))
        if self._has_asked:
            source = CLERK.format(leave=self.random.choice(["continue", "return"])) + source
        return source if self.is_async else re.sub(r"await |async |_async", "", source)

    def part(self) -> str:
        shapes = [self.charge, self.child, self.invoices, self.mails, self.second_try]
        shapes += [self.sleep, self.approval, self.approval, self.note, self.stamp]
        shapes += [self.wishes, self.quote] * HAS_MAILBOX
        if self.is_async:
            shapes += [self.gather, self.gather, self.gather_all, self.task_group, self.fallback]
            shapes += [self.shared_lock]
        return self.one_of(*shapes)

    # --- steps ------------------------------------------------------------------------------------

    def step(self, what: str, *, fails: str = "", options: str = "") -> str:
        """A call of a step, which may be flaky, slow, or a coroutine."""
        self._places.append(what)
        if not fails and self.chance(0.2):
            retries = MAX_RETRIES
            if self.chance(0.3) and HAS_OPTIONS:
                retries, options = 4, ".options(max_retries=4, backoff=2, backoff_max=5)"
                self.attempts[what] = 5
            fails = f", fails={self.random.randint(1, retries)}"
        function = self.random.choice(["call", "call_async"])
        takes = ", takes=0.004" if self.is_async and self.chance(0.3) else ""
        return f'taskq.step_async{options}("{what}", {function}, "{what}"{fails}{takes})'

    def declined(self) -> str:
        what, options = f"ask {next(self._names)}", ""
        if self.chance(0.4) and HAS_OPTIONS:
            choices = [("max_retries=1", 2), ("give_up_on=Declined", 1), ("retry_on=OSError", 1)]
            option, self.attempts[what] = self.random.choice(choices)
            options = f".options({option})"
        return self.step(what, fails=", declines=True", options=options)

    def work(self, what: str = "") -> str:
        what = what or f"work {next(self._names)}"
        return f'got("{what}", await {self.step(what)})'

    def item(self) -> str:
        self._items.append(next(self._names))
        return self._items[-1]

    def charge(self) -> str:
        item = self.item()
        return _lines(f'owed.append("{item}")', self.work(f"charge {item}"))

    def checked_charge(self) -> str:
        """A deploy puts a step in front of a charge."""
        lines, what = self.charge(), f"check {self._items[-1]}"
        new = f'if taskq.patched("{what}"):{ADDED}\n    {self.work(what)}{ADDED}'
        return _lines(new if HAS_PATCHED else "", lines)

    def second_try(self) -> str:
        """A small saga, after which the order goes on."""
        lines, item = self.charge(), self._items[-1]
        undo = f"await {self.step(f'refund {item}')}", f'owed.remove("{item}")'
        asking = _block("try", f"await {self.declined()}")
        return _lines(lines, asking, _block("except taskq.StepFailed", *undo))

    def mails(self) -> str:
        name = f"mail-{next(self._names)}"
        self._places.append(f"{name} cy")
        loop = f'for what in [f"{name} {{one}}" for one in basket.customers]'
        return _block(loop, "got(what, await taskq.step_async(what, call, what))")

    def stamp(self) -> str:
        name = next(self._names)
        made = f'taskq.{self.random.choice(["now", "uuid"])}("stamp {name}")'
        return _lines(f'saw("stamp {name}", {made})', self.checked_charge(), self.sleep())

    # --- waits and children -----------------------------------------------------------------------

    def sleep(self) -> str:
        return f'await taskq.sleep_async("sleep {next(self._names)}", 90)'

    def approval(self) -> str:
        timeout, name = self.random.choice([None, 30, 90]), f"approval {next(self._names)}"
        return f'saw("{name}", await approved.wait_async(name="{name}", timeout={timeout}))'

    def note(self) -> str:
        name = f"note {next(self._names)}"
        wait = f'saw("{name}", await noted.wait_async(name="{name}", timeout=90))'
        return _block("with suppress(TimeoutError)", wait)

    def wishes(self) -> str:
        """A loop over a signal. It closes that, so there is only one."""
        if self._has_wishes:
            return self.quote()
        self._has_wishes = True
        self._places += ["w1", "w2"]
        answer = self.random.choice(['f"did {wish}"', "await taskq.step_async(wish, call, wish)"])
        loop = _block(
            f"async for wish in wished.each(idle={self.random.choice([0, 90, 90])})",
            'saw(f"wish {wish}", count := count + 1)',
            "counted.set(count)",
            f"wished.answer({answer})",
            'saw(f"answered {wish}")',
        )
        return _lines("counted.set(count := 0)", loop)

    def quote(self) -> str:
        self._has_asked = True
        self._places.append(what := f"quote {next(self._names)}")
        ask = f'wished.ask_async(clerk.spec(), "{what}", start=True, key="{what}")'
        return f'got("{what}", await {ask})'

    def child(self) -> str:
        item = self.item()
        self._places.append(f"charge {item}")
        task = f'bill.options(step="bill {item}")' if self._has_billed else "bill"
        self._has_billed = True
        return _lines(
            f'owed.append("{item}")',
            f'child = await {task}.submit_async("charge {item}")',
            f'got("charge {item}", await child.result())',
            self.sleep() if self.chance(0.5) else "",
        )

    def invoices(self) -> str:
        name = f"invoice-{next(self._names)}"
        self._places.append(f"{name} bob")
        gather = f'taskq.gather_async("{name}", [chore.spec(one) for one in wanted])'
        return _lines(
            f'wanted = [f"{name} {{one}}" for one in basket.customers]',
            _block(f"for one, result in zip(wanted, await {gather})", "got(one, result)"),
        )

    # --- asyncio ----------------------------------------------------------------------------------

    def branches(self, *shapes: Callable[[], str], may_fail: bool) -> tuple[str, list[str]]:
        """The definitions of some coroutines, and their calls."""
        bodies = [self.one_of(*shapes) for _ in range(self.random.randint(2, 3))]
        if may_fail:
            bodies.insert(self.random.randint(0, 2), f"await {self.declined()}")
        calls = [f"branch_{next(self._names)}()" for _ in bodies]
        heads = [f"async def {one}" for one in calls]
        return _lines(*map(_block, heads, bodies, strict=False)), calls

    def chain(self) -> str:
        return _lines(self.one_of(self.work, self.sleep), self.charge())

    def works(self) -> str:
        return _lines(self.work(), self.work(), self.work())

    def gather(self, failing_share: float = 0.4) -> str:
        """The other members go on after an exception, so each charges only with its first call."""
        may_fail = self.chance(failing_share)
        shapes = [self.charge, self.charge, self.works, self.sleep]
        shapes += [self.wishes, self.quote] * HAS_MAILBOX
        lines, calls = self.branches(*shapes, *[self.child] * (not may_fail), may_fail=may_fail)
        return _lines(lines, f"await asyncio.gather({', '.join(calls)})")

    def gather_all(self) -> str:
        shapes = self.chain, self.works, self.child, self.second_try, self.invoices, self.fallback
        nested = partial(self.gather, 0), partial(self.task_group, 0)
        lines, calls = self.branches(*shapes, *nested, may_fail=self.chance(0.5))
        return _lines(lines, f"await asyncio.gather({', '.join(calls)}, return_exceptions=True)")

    def task_group(self, failing_share: float = 0.4) -> str:
        may_fail = self.chance(failing_share)
        shapes = [self.charge, self.chain, self.works, *[self.wishes, self.quote] * HAS_MAILBOX]
        lines, calls = self.branches(*shapes, *[self.child] * (not may_fail), may_fail=may_fail)
        tasks = [f"group.create_task({one})" for one in calls]
        return _lines(lines, _block("async with asyncio.TaskGroup() as group", *tasks))

    def shared_lock(self) -> str:
        return _lines("await wait_for_printer()", self.work())

    def fallback(self) -> str:
        """The first provider is too slow. A thread cannot be stopped, so its charge comes late."""
        item = self.item()
        what, error, undo, in_time = f"charge {item}", "TimeoutError", "", ""
        first = f'asyncio.wait_for(taskq.step_async("first {item}", hang, "{what}"), 0.01)'
        if self.chance(0.4):
            step = f'taskq.step_async("first {item}", call, "{what}-late", takes=0.03)'
            first = f"asyncio.wait_for({step}, 0.01)"
            undo = f"await {self.step(f'refund {item}-late')}"
            in_time = _block("else", f'owed[owed.index("{item}")] = "{item}-late"')
        elif self.chance(0.3) and HAS_OPTIONS:
            step = "taskq.step_async.options(timeout=0.01, max_retries=0)"
            first, error = f'{step}("first {item}", hang, "{what}")', "taskq.StepFailed"
        return _lines(
            f'owed.append("{item}")',
            _block("try", f"await {first}"),
            _block(f"except {error}", undo, self.work(what)),
            in_time,
            self.sleep() if self.chance(0.7) else "",
        )

    # --- the undo ---------------------------------------------------------------------------------

    def undo(self) -> str:
        self._places += [f"refund {item}" for item in self._items for _ in range(2)]
        fails = ", fails=1" if self.chance(0.2) else ""
        step = f'taskq.step_async(f"undo {{item}}", call, f"refund {{item}}"{fails})'
        child = 'chore.options(step=f"undo {item}").submit_async(f"refund {item}")'
        steps = _block("for item in reversed(owed)", f"await {step}")
        shapes = [
            steps,
            _lines('taskq.now("failed at")', steps),
            _block("for item in owed", f"child = await {child}", "await child.result()"),
            'await taskq.gather_async("undo", [chore.spec(f"refund {item}") for item in owed])',
        ]
        if self.is_async:
            helper = _block("async def undo()", steps)
            shapes += [
                _lines(helper, "await undo()"),
                _lines(helper, "await asyncio.create_task(undo())"),
                f"await asyncio.gather(*[{step} for item in owed])",
            ]
        lines = self.random.choice(shapes)
        if self.chance(0.2) and HAS_SHIELD:
            shielded = _block("with taskq.shield()", self.sleep(), lines)
            caught = _block("except Exception as error", "failure = error")
            return _lines(caught, shielded, "raise failure")
        return _block("except Exception", lines, "return None" if self.chance(0.15) else "raise")

    # --- the schedule -----------------------------------------------------------------------------

    def place(self) -> str:
        if self.chance(0.55):
            return self.random.choice(self._places)
        return f"{self.random.choice(['pause', 'wake', 'run'])} {self.random.randint(1, 4)}"

    def schedule(self, source: str) -> list[Event]:
        random, events = self.random, []
        for _ in range(random.choice([0, 1, 3, 5])):
            events.append(Event(self.place(), "note", f"n{random.randint(1, 3)}"))
        for _ in range(random.choice([2, 6]) if self._has_wishes else 0):
            events.append(Event(self.place(), "wish", f"w{random.randint(1, 4)}"))
        if self.laps and self.chance(0.5):  # a repeat, perhaps after a restart
            events += [Event(place, "note", "n1") for place in ("run 1", "pack")]
        events += [Event(self.place(), "approval") for _ in range(random.randint(0, 2))]
        cancels = [Event(self.place(), "cancel") for _ in range(random.choice([0, 1, 1, 1, 2]))]
        if self.chance(0.4):
            events.append(Event(f"pause {random.randint(1, 3)}", "deploy"))
        if self.chance(0.3):
            is_worst = cancels and cancels[0].place in self._places and self.chance(0.5)
            place = cancels[0].place if is_worst else random.choice(self._places)
            events.append(Event(place, "kill"))
        # So that every wait can end. Nothing comes later: it would wake an order that is stuck.
        return events + cancels + [Event("pause 5", "approval")] * source.count("approved.")

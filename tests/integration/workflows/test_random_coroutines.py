"""Random async workflows: what a run has seen is the beginning of what every later run sees."""

import asyncio
import random
from collections import Counter

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of

go = taskq.Signal("go", int)
KINDS = ("step", "step", "slow", "fails", "sleep", "signal", "child", "first", "gather")


def program(chance, depth=0):
    """A list of things to do in a row. A tuple holds programs that run side by side."""
    return [
        tuple(program(chance, depth + 1) for _ in range(chance.randint(2, 3)))
        if depth < 2 and chance.random() < 0.35
        else [chance.choice(KINDS), chance.randint(0, 4)]
        for _ in range(chance.randint(1, 3))
    ]


class Play:
    """One run. `seen` gets each result, in the order in which the code gets them."""

    def __init__(self, child, effects):
        self.child, self.effects, self.seen = child, effects, []

    async def row(self, name, things):
        for index, thing in enumerate(things):
            own = f"{name}.{index}"
            if isinstance(thing, list):
                try:
                    self.seen.append((own, await self.one(own, *thing)))
                except taskq.TaskqError as error:
                    self.seen.append((own, type(error).__name__))
                except TimeoutError:
                    self.seen.append((own, "timeout"))
            elif len(thing) == 2:
                await asyncio.gather(*(self.row(f"{own}-{n}", one) for n, one in enumerate(thing)))
            else:
                async with asyncio.TaskGroup() as group:
                    for number, one in enumerate(thing):
                        group.create_task(self.row(f"{own}-{number}", one))

    async def one(self, name, kind, number):
        later = self.child.options(step=name, delay=number)
        if kind == "sleep":
            return await taskq.sleep_async(name, number)
        if kind == "signal":
            return await go.wait_async(name=name, timeout=number + 1)
        if kind == "child":
            return await later.submit()
        if kind == "first":
            child = later.submit()
            return await taskq.first_async(f"{name} first", child, timeout=2) is child
        if kind == "gather":
            return await taskq.gather_async(name, [later.spec()] * number)
        return await taskq.step_async(name, self.effect, name, kind, number)

    async def effect(self, name, kind, number):
        self.effects[name] += 1
        await asyncio.sleep(number / 2000 if kind == "slow" else 0)
        return 1 // (kind != "fails")


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 200), marks=pytest.mark.thorough)]
)
def test_every_run_takes_the_same_way(app, broker, seeds):
    child = app.task(name="child")(lambda: "child")
    plays, effects = [], Counter()

    @app.workflow(max_retries=0)
    async def played(seed):
        plays.append(Play(child, effects))
        chance = random.Random(seed)
        await plays[-1].row("", [(program(chance), program(chance))])

    for seed in seeds:
        plays.clear()
        effects.clear()
        chance, handle = random.Random(-seed), played.submit(seed)
        while not handle.status().finished:
            assert len(plays) < 300, seed
            if chance.random() < 0.4:
                go.send(handle, len(plays))
            if plays and chance.random() < 0.1:
                handle.cancel()
            broker.advance(chance.randint(0, 2))
            broker.run(app, replay=chance.random() < 0.5)
            assert state_of(handle) in ("SCHEDULED", "COMPLETED", "DEAD"), seed
        if state_of(handle) == "DEAD":  # `Play.row` catches every error of taskq, and continues.
            assert "has caught its cancellation" in error_of(handle), seed
        whole = plays[-1].seen
        assert all(one.seen == whole[: len(one.seen)] for one in plays), seed
        assert set(effects.values()) <= {1}, seed

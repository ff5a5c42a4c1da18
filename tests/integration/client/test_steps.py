"""`client.steps` with a real node, whose workflows survive a backup and its restore."""

import asyncio
from pathlib import Path
from uuid import UUID

import pytest

import taskq
from cluster.replication.offline.restoring import restore
from taskq.client.identifier import new_task_id
from taskq.messages.flow import NewTask
from taskq.messages.steps import Child, PutSteps, StepResult, Timer, Wait
from tests.integration.backup.backed_up import fetch, reader_of
from tests.integration.config.live_node import running


async def test_steps_are_read_signalled_and_redriven_after_a_restore(tmp_path: Path) -> None:
    child = NewTask(new_task_id(), "children", "part")
    async with running(tmp_path / "old") as node:
        order = await node.client.submit("q", name="order", unique="17")
        (run,) = await node.worker().claim(["q"])
        results = [StepResult(f"step {number}", value=b"123456") for number in range(450)]
        await node.client.call(PutSteps(run.task_id, run.token, results))
        steps = {"children": [Child("pack", child)], "timers": [Timer("nap", 3_600_000)]}
        await node.client.call(Wait(run.task_id, run.token, 1, 2, note="a parcel", **steps))
        await fetch(f"taskq://{node.addresses.broker}", tmp_path / "file.bak")
    restore(reader_of(tmp_path / "file.bak"), tmp_path / "data", "node1", member=False)

    async with running(tmp_path) as node:
        client, worker = node.client, node.worker()
        assert (await client.status(order.id)).waits.text == "It is waiting for a parcel."
        assert (await client.status(child.id)).parent == order.id
        assert (await client.queues())[1].suspended == 1
        found = await client.steps.read(order.id, value_size=2)
        assert (len(found.steps), found.count, found.complete) == (452, 452, True)
        first, *_, pack, nap = found.steps
        assert (first.name, first.value, first.size) == ("step 0", b"12", 6)
        assert (pack.child_id, pack.child_state) == (UUID(bytes=child.id), taskq.TaskState.READY)
        assert (nap.due_at - nap.made_at).total_seconds() == pytest.approx(3_600, abs=60)
        some = await client.steps.read(order.id, limit=3)
        assert (len(some.steps), some.complete) == (3, False)

        def from_a_thread() -> None:
            with taskq.Client(f"taskq://{node.addresses.broker}") as blocking:
                holder = blocking.steps.holder("q", "17")
                sent = [blocking.steps.signal(holder, "go", b"1", key="k") for _ in range(2)]
                assert sent == [True, False]
                assert blocking.steps.read(holder).steps[-1].name == "go/k"
                with pytest.raises(taskq.NotFound, match="no unfinished task"):
                    blocking.steps.holder("q", "18")

        await asyncio.to_thread(from_a_thread)
        (part,) = await worker.claim(["children"])
        await worker.complete(part, b"parcel")
        (run,) = await worker.claim(["q"], wait=10)
        await worker.fail(run, "no", retry=False)
        with pytest.raises(taskq.RequestRefused, match="is dead: it takes no signals"):
            await client.steps.signal(order.id, "go")
        with pytest.raises(taskq.NotFound, match='has no step "typo"'):
            await client.steps.redrive(order.id, from_step="typo")
        await client.steps.redrive(order.id, from_step="step 1")
        assert [one.name for one in (await client.steps.read(order.id)).steps] == ["step 0", "go/k"]
        assert (await client.cancel(order.id)).requested
        assert (await client.cancel(order.id, force=True)).state == taskq.TaskState.CANCELLED

"""What the command line shows of declared undos, and what it says when it acts on them."""

import json
import re
from contextlib import suppress

import pytest

import taskq as library
from tests.integration.workflows.conftest import app  # noqa: F401 - a fixture
from tests.integration.workflows.shop import Shop, approved


@pytest.fixture
def shop(app, broker, monkeypatch):  # noqa: F811
    monkeypatch.setenv("COLUMNS", "200")
    return Shop(app, broker)


def dead_order(shop, *broken):
    handle = shop.place(*broken)
    assert shop.play(handle).startswith("DEAD")
    return handle


def undo_rows(taskq, handle):
    text = taskq("status", str(handle.id)).stdout
    assert "(undos)" not in text
    rows = [re.split(r"\s{2,}", line) for line in re.findall(r"[├└] (.*)", text)]
    return ", ".join(
        f"{row[0]}: {row[2]}" for row in rows if row[1] in ("undo", "commit", "rollback")
    )


@pytest.mark.parametrize(
    ("broken", "rows"),
    [
        ([], "undo do: dropped, commit do: completed"),
        (["code"], "undo do: pending"),
        (["code in the commit"], "undo do: pending, commit do: unfinished"),
        (["ship"], "commit do: failed, rollback: completed, undo do: completed"),
        (["charge", "refund"], "rollback: unfinished, undo do: dead"),
    ],
)
def test_the_tree_has_rows_for_the_log(shop, taskq, broken, rows):
    handle = shop.place(*broken)
    shop.play(handle)
    assert undo_rows(taskq, handle) == rows


def test_a_return_drops_undos(shop, taskq):
    handle = shop.app.workflow(name="job")(lambda: library.undo(shop.do.spec("never"))).submit()
    shop.play(handle)
    assert handle.status().undos == ()
    assert undo_rows(taskq, handle) == "undo do: dropped"


def test_a_hidden_log_shows_its_state(shop, taskq):
    handle = shop.order.options(hide_args=True).submit(1)
    approved.send(handle, False)
    shop.play(handle)
    assert undo_rows(taskq, handle) == "undo do: completed, undos: rolled back"


def test_json_has_the_events_without_arguments(shop, taskq):
    handle = dead_order(shop, "code")
    text = taskq("status", str(handle.id), "--json", "--no-args").stdout
    document = json.loads(text)
    (entry,) = [step for step in document["steps"] if step["name"] == "(undos)/1"]
    assert entry["value"]["event"] == "declared"
    assert document["undos"] == entry["value"]["pending"] == ["do"]
    assert "refund" not in text


def test_cancelling_a_dead_order_names_the_undos_that_run(shop, taskq):
    handle = dead_order(shop, "code")
    result = taskq("cancel", str(handle.id))
    assert result.stdout.endswith("it was dead, and now runs its undos: do\n")
    assert result.stderr == ""
    assert undo_rows(taskq, handle) == "undo do: pending, rollback: running"


def test_cancelling_says_why_an_order_stays_dead(shop, taskq):
    handle = dead_order(shop, "code in the commit")
    assert "inside taskq.commit()" in taskq("cancel", str(handle.id)).stderr


def test_the_status_says_how_to_continue_after_a_swallowed_cancellation(shop, taskq):
    @shop.app.workflow
    def stubborn():
        with suppress(Exception):
            approved.wait()
        approved.wait()

    handle = stubborn.submit()
    shop.broker.run(shop.app)
    handle.cancel()
    shop.broker.run(shop.app)
    assert "taskq.shield()" in taskq("status", str(handle.id)).stdout


@pytest.mark.parametrize(
    "command", ["cancel ID --force", "delete ID", "delete --all --yes", "dead delete --all"]
)
def test_dropped_undos_are_named(shop, taskq, person, command):
    handle = dead_order(shop, "code")
    result = taskq(*command.replace("ID", str(handle.id)).split())
    assert result.exit_code == 0
    assert f"{handle.id}: its pending undos were dropped: do." in result.stderr
    assert ("this drops the pending undos" in result.stderr) == bool(person.questions)


def test_force_names_the_undos_of_children(shop, taskq):
    handle = shop.app.workflow(name="parent")(lambda: shop.order.submit(1).result()).submit()
    shop.broker.run(shop.app)
    document = json.loads(taskq("cancel", str(handle.id), "--force", "--json").stdout)
    assert list(document["dropped_undos"].values()) == [["do"]]


@pytest.mark.parametrize("flags", [[], ["--yes"]])
def test_a_purge_says_that_undos_run(shop, taskq, person, flags):
    handle = shop.place(answer=None)
    shop.broker.run(shop.app)
    result = taskq("queues", "purge", shop.order.queue, *flags)
    assert "1 task cancelled" in result.stdout
    assert "until a worker has run the undos: 1 workflow (do)" in result.stderr
    assert ("(do) will run" in result.stderr) == bool(person.questions)
    assert shop.play(handle) == "CANCELLED: charge refund"


REDRIVES = ["dead redrive ID", "redrive ID", "dead redrive --all", "redrive --all --yes"]


@pytest.mark.parametrize("command", REDRIVES)
def test_a_futile_redrive_names_the_step(shop, taskq, command):
    @shop.app.workflow(max_retries=0)
    def job():
        try:
            library.step("the copy", shop.call, "copy")
        except library.StepFailed:
            library.step("report", shop.call, "report")
            raise

    shop.broken = {"copy"}
    handle = job.submit()
    shop.play(handle)
    result = taskq(*command.replace("ID", str(handle.id)).split())
    assert (result.exit_code, result.stdout) == (0, "1 task redriven.\n")
    assert "--from 'the copy'" in result.stderr


@pytest.mark.parametrize("command", REDRIVES)
def test_a_redrive_after_undos_is_refused(shop, taskq, command):
    handle = dead_order(shop, "ship")
    result = taskq(*command.replace("ID", str(handle.id)).split())
    assert (result.exit_code, result.stdout) == (1, "0 tasks redriven.\n")
    assert result.stderr.count("--from charge") == 1
    assert ("Left alone" in result.stderr) == ("--all" in command)


@pytest.mark.parametrize(
    "command", ["dead redrive --all", "redrive --all --yes", "redrive --all --yes --from-start"]
)
def test_a_bulk_redrive_skips_the_child_of_an_undone_order(shop, taskq, command):
    @shop.app.workflow
    def cancelled_order():
        library.undo(shop.do.spec("refund"))
        shop.do.submit("ship")
        approved.wait()

    shop.broken = {"ship"}
    handle = cancelled_order.submit()
    shop.play(handle)
    handle.cancel()
    assert shop.play(handle) == "CANCELLED: refund"
    result = taskq(*command.split(), "--json")
    assert result.exit_code == 0
    assert json.loads(result.stdout)["skipped"] == {"undone": 1}
    (child,) = shop.app.client.dead()
    assert taskq("redrive", str(child.id)).stdout == "1 task redriven.\n"


def test_recent_failures_leave_out_an_old_order_with_undos_pending(shop):
    dead_order(shop, "code")
    shop.broker.advance(3600)
    recent = shop.do.submit("code")
    shop.broker.advance(10)
    shop.play(recent)
    groups = shop.app.client.failures(since=recent.status().submitted_at).groups
    assert [group.name for group in groups] == ["do"]


@pytest.mark.parametrize(
    ("option", "dropped"),
    [("--from book", ["unbook"]), ("--from pay", None), ("--from-start", ["do", "unbook"])],
)
def test_a_redrive_from_a_step_names_the_undos_that_it_drops(shop, taskq, option, dropped):
    unbook = shop.app.task(name="unbook")(lambda booking: None)

    @shop.app.workflow(max_retries=0)
    def trip():
        library.undo(shop.do.spec("refund"))
        library.undo(unbook.spec(library.step("book", int)))
        library.step("pay", int)
        raise KeyError("a bug")

    handle = trip.submit()
    shop.play(handle)
    result = taskq("dead", "redrive", str(handle.id), *option.split(), "--json")
    assert json.loads(result.stdout).get("dropped_undos", {}).get(str(handle.id)) == dropped
    assert ("unbook" in result.stderr) == bool(dropped)

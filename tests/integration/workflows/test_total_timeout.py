"""The option `total_timeout` in tasks, workflows, children and graphs, on the test broker."""

from datetime import timedelta

import pytest
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from tests.integration.workflows.conftest import error_of, state_of

REASON = "total_timeout of 60000 ms ran out"
LAST_ERROR = "attempt 2 ended with ConnectionError: 503"
DAY = 86_400


@pytest.fixture
def effects():
    return []


@pytest.fixture
def charge(app, effects):
    """A task that fails at once and after about 40 seconds. Its third run would be too late."""

    @app.task(max_retries=9, backoff=40, total_timeout=60)
    def charge():
        effects.append("charge")
        raise ConnectionError("503")

    return charge


@pytest.fixture
def refund(app, effects):
    @app.task
    def refund():
        effects.append("refund")

    return refund


@pytest.fixture
def pass_time(broker, work):
    """Returns a function that runs the app's tasks every ten seconds, for a number of seconds."""

    def pass_time(seconds):
        work()
        for _ in range(seconds // 10):
            broker.advance(10)
            work()

    return pass_time


def test_retries_end_and_the_handle_reports_the_last_error(charge, effects, pass_time):
    handle = charge.submit()
    pass_time(300)
    assert effects == ["charge"] * 2
    with pytest.raises(taskq.TaskFailed, match=f"{REASON}; {LAST_ERROR}"):
        handle.result(0)


def test_a_submit_can_remove_the_limit_of_the_decorator(charge, pass_time):
    handle = charge.options(total_timeout=None).submit()
    pass_time(100)
    assert state_of(handle) == "RETRYING"


def test_a_parent_can_catch_the_timeout_of_its_child(app, charge, pass_time):
    @app.workflow
    def order():
        try:
            return charge.submit().result()
        except taskq.TaskFailed as error:
            return error.message

    handle = order.submit()
    pass_time(60)
    assert handle.result(0).startswith(f"{REASON}; {LAST_ERROR}")


def test_a_parent_that_does_not_catch_it_rolls_back(app, charge, refund, effects, pass_time):
    @app.workflow
    def order():
        taskq.undo(refund.spec())
        charge.submit().result()

    handle = order.submit()
    pass_time(60)
    assert effects == ["charge", "charge", "refund"]
    assert REASON in error_of(handle)


def test_a_redrive_of_the_parent_redrives_the_child(app, charge, effects, pass_time):
    @app.workflow
    def order():
        charge.submit().result()

    handle = order.submit()
    pass_time(60)
    app.client.redrive([handle.id])
    pass_time(0)
    assert effects == ["charge"] * 3
    assert len(list(app.client.tasks())) == 2


def test_a_child_workflow_runs_its_undos_before_its_parent_continues(
    app, refund, effects, pass_time
):
    @app.workflow
    async def payment():
        taskq.undo(refund.spec())
        await taskq.sleep_async("approval", DAY)
        effects.append("paid")

    @app.workflow
    def order():
        try:
            payment.options(total_timeout=timedelta(minutes=1)).submit().result()
        except taskq.TaskFailed as error:
            taskq.step("report", effects.append, error.message)

    order.submit()
    pass_time(50)
    assert effects == []
    pass_time(10)
    assert effects == ["refund", REASON]


def test_the_reason_of_a_workflow_has_the_error_of_its_retrying_step(app, pass_time):
    def call_bank():
        raise ConnectionError("503")

    @app.workflow(backoff=40, total_timeout=60)
    def order():
        taskq.step("charge", call_bank)

    handle = order.submit()
    pass_time(60)
    assert state_of(handle) == "DEAD"
    assert handle.status().reason.startswith(f"{REASON}; attempt 2 ended with")
    assert "ConnectionError: 503" in handle.status().reason


def test_the_time_continues_across_restarts(app, effects, pass_time):
    @app.workflow(total_timeout=60)
    def poll(number):
        taskq.step("poll", effects.append, number)
        taskq.sleep("pause", 25)
        taskq.restart(number + 1)

    handle = poll.submit(1)
    pass_time(200)
    assert effects[:2] == [1, 2]
    assert 4 not in effects
    assert handle.status().reason == REASON


def test_the_time_also_ends_a_workflow_that_is_cleaning_up_for_a_restart(app, refund, pass_time):
    @app.workflow(total_timeout=60)
    def poll():
        taskq.undo(refund.options(delay=100).spec(), always=True)
        taskq.sleep("pause", 1)
        taskq.restart()

    handle = poll.submit()
    pass_time(300)
    assert state_of(handle) == "DEAD"
    assert handle.status().reason == REASON


def test_an_undo_outlasts_its_own_limit_and_that_of_its_workflow(app, effects, pass_time):
    @app.task(backoff=100, total_timeout=10)
    def refund():
        if taskq.current_task().attempt == 1:
            raise ConnectionError("503")
        effects.append("refund")

    @app.workflow(total_timeout=60)
    def order():
        taskq.undo(refund.spec())
        raise taskq.NoRetry("sold out")

    handle = order.submit()
    pass_time(130)
    assert effects == ["refund"]
    assert "sold out" in error_of(handle)


def test_a_redriven_workflow_has_no_time_limit(app, effects, pass_time):
    @app.workflow(max_retries=0, total_timeout=60)
    def order():
        if "fixed" not in effects:
            raise KeyError("bug")
        taskq.sleep("approval", 90)
        return "done"

    handle = order.submit()
    pass_time(100)
    assert state_of(handle) == "DEAD"
    effects.append("fixed")
    app.client.redrive([handle.id])
    pass_time(100)
    assert handle.result(0) == "done"


@pytest.fixture
def payment(app, effects):
    """A workflow with a step in its handler. It times out unless `effects` has "approved"."""

    @app.workflow(total_timeout=60)
    def payment():
        taskq.step("reserve", effects.append, "reserve")
        try:
            taskq.sleep("approval", 1 if "approved" in effects else DAY)
        except taskq.CancelRequested:
            taskq.step("apologize", effects.append, "apologize")
            raise
        return "paid"

    return payment


@pytest.fixture
def command(broker):
    """Returns a function that runs the command line, and returns its exit code and output."""

    def command(*words):
        runner = CliRunner(env={"TASKQ_URL": broker.url, "COLUMNS": "400"})
        result = runner.invoke(cli, list(map(str, words)))
        return result.exit_code, " ".join(result.output.split())

    return command


@pytest.mark.parametrize("words", ["redrive --all --yes", "dead redrive --all", "redrive {}"])
def test_a_plain_redrive_after_a_handlers_step_fails_and_names_the_choices(
    payment, pass_time, command, words
):
    handle = payment.submit()
    pass_time(60)
    code, output = command(*words.format(handle.id).split())
    assert code == 1
    assert "--from-start` repeats finished work: reserve, apologize. It keeps: nothing." in output
    assert "--from approval` repeats finished work: apologize. It keeps: reserve." in output
    assert "undos" not in output
    assert state_of(handle) == "DEAD"


@pytest.mark.parametrize(("option", "count"), [("--from-start", 2), ("--from=approval", 1)])
def test_a_redrive_from_a_step_completes_a_workflow(
    payment, effects, pass_time, command, option, count
):
    handle = payment.submit()
    pass_time(60)
    assert f"taskq dead redrive {handle.id}" in command("status", handle.id)[1]
    effects.append("approved")
    assert command("dead", "redrive", handle.id, option)[0] == 0
    pass_time(10)
    assert handle.result(0) == "paid"
    assert effects.count("reserve") == count


@pytest.mark.parametrize("has_child_ended", [False, True])
def test_a_parent_continues_once_its_child_was_redriven_from_a_step(
    app, payment, effects, pass_time, command, has_child_ended
):
    @app.workflow
    def order():
        return payment.submit().result()

    handle = order.submit()
    pass_time(60)
    _, output = command("redrive", handle.id)
    pass_time(0)
    assert "undos" not in output + error_of(handle)
    assert "--from-start" in output
    assert "--from-start" in error_of(handle)

    (child,) = app.client.tasks(name=payment.name)
    effects.append("approved")
    app.client.steps.redrive(child.id, from_step="approval")
    pass_time(10 if has_child_ended else 0)
    app.client.redrive([handle.id])
    pass_time(10)
    assert handle.result(0) == "paid"
    assert effects.count("reserve") == 1


def test_a_workflow_that_has_run_its_undos_is_redriven_from_a_step(app, refund, effects, pass_time):
    @app.workflow(total_timeout=60)
    def order():
        taskq.undo(refund.spec())
        taskq.step("charge", effects.append, "charge")
        taskq.sleep("approval", 1 if "refund" in effects else DAY)

    handle = order.submit()
    pass_time(60)
    assert error_of(handle) == REASON
    app.client.steps.redrive(handle.id, from_step=handle.status().redrive_from)
    pass_time(10)
    assert state_of(handle) == "COMPLETED"
    assert effects == ["charge", "refund", "charge"]


def test_a_workflow_whose_undo_has_failed_ends_as_a_dead_letter_after_all(app, effects, pass_time):
    @app.task(max_retries=0)
    def refund():
        effects.remove("bank is up")

    @app.workflow(total_timeout=60)
    def order():
        taskq.undo(refund.spec())
        taskq.sleep("approval", DAY)

    handle = order.submit()
    pass_time(60)
    assert handle.status().undos
    effects.append("bank is up")
    app.client.redrive([handle.id])
    pass_time(0)
    assert not handle.status().undos
    assert error_of(handle).startswith(REASON)


def test_the_time_of_a_part_of_a_graph_starts_after_its_dependencies(
    app, charge, effects, pass_time
):
    @app.workflow
    def prepare():
        taskq.sleep("slowly", 100)

    handle = taskq.chain(prepare.spec(), charge.spec()).submit()
    pass_time(150)
    assert effects == ["charge"] * 2
    pass_time(10)
    assert REASON in error_of(handle)


def test_the_flag_sets_the_option_and_the_status_shows_it(broker):
    runner = CliRunner(env={"TASKQ_URL": broker.url, "COLUMNS": "200"})
    task_id = runner.invoke(cli, ["submit", "mails", "--total-timeout", "60s"]).stdout.strip()
    broker.advance(60)
    status = " ".join(runner.invoke(cli, ["status", task_id]).stdout.split())
    assert "total timeout 1 min" in status
    assert f"reason {REASON}" in status


def test_a_limit_of_zero_is_refused(app):
    with pytest.raises(ValueError, match="total_timeout: must be longer than 0"):
        app.client.submit("mails", total_timeout=0)


def test_the_keyword_deadline_gets_advice(app):
    with pytest.raises(TypeError, match="write total_timeout"):
        app.task(name="late", deadline=60)(print)

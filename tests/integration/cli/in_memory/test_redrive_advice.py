"""What the command line says about the redrives of a workflow, and `--keep-keys`."""

import asyncio
import re
import shlex
from contextlib import suppress

import pytest

import taskq as library
from tests.integration.workflows.scene import Scene

REDRIVES = ["dead redrive ID", "redrive ID", "dead redrive --all", "redrive --all --yes"]


@pytest.fixture
def scene(broker):
    with library.App(broker.url) as app:
        yield Scene(app, broker)


@pytest.fixture
def redrive(scene, taskq):
    """Runs a command on the scene's workflow, and then the workflow."""

    def run(command="dead redrive ID"):
        scene.broken = set()
        result = taskq(*shlex.split(command.replace("ID", str(scene.handle.id))))
        scene.run()
        return result

    return run


def choices_in(result):
    """Returns the consequences by the options of each choice, in order."""
    return dict(re.findall(r"^  `taskq dead redrive \S+ (.*?)` (.*)$", result.stderr, re.MULTILINE))


def start_marked_order(scene):
    def order():
        scene.step("check")
        try:
            scene.step("charge")
        except library.StepFailed:
            scene.step("mark")
            raise

    scene.start(order, broken={"charge"})


def start_mailing(scene, **options):
    def mailing():
        library.undo(scene.task.spec("tidy"), always=True)
        for user in "abc":
            scene.step(user, "mail")
        library.gather("copies", map(scene.task.spec, "de"))
        scene.step("report")

    scene.start(mailing, broken={"report"}, **options)


@pytest.mark.parametrize("command", REDRIVES)
def test_a_handled_error_lists_keep_keys_last_and_with_its_condition(scene, redrive, command):
    start_marked_order(scene)
    choices = choices_in(redrive(command))
    assert list(choices) == ["--from charge", "--from check", "--from charge --keep-keys"]
    assert choices["--from charge"].startswith("repeats finished work: mark. It keeps: check.")
    assert choices["--from charge --keep-keys"].endswith(
        "only if nothing has reversed these steps. After the failure, these steps ran: mark."
    )


@pytest.mark.parametrize("command", ["dead redrive", "redrive"])
def test_keep_keys_repeats_a_step_with_its_key(scene, redrive, command):
    start_marked_order(scene)
    result = redrive(f"{command} ID --from charge --keep-keys")
    assert result.exit_code == 0
    assert result.stdout == "1 task redriven.\n"
    assert result.stderr == ""
    assert scene.run() == "COMPLETED: check mark charge"
    assert len(scene.keys["charge"]) == 1


@pytest.mark.parametrize(
    "command",
    [
        "dead redrive ID --keep-keys",
        "dead redrive --all --from charge --keep-keys",
        "dead redrive --queue default --from charge --keep-keys",
        "redrive --name job --yes --from charge --keep-keys",
        "redrive ID 019c8f3e-52a4-7cc1-a1b3-6f0d2c9be875 --from charge --keep-keys",
    ],
)
def test_keep_keys_needs_a_step_and_a_single_id(scene, redrive, command):
    start_marked_order(scene)
    result = redrive(command)
    assert result.exit_code == 2
    assert "--keep-keys requires" in result.stderr
    assert scene.run() == "DEAD: check mark"


@pytest.mark.parametrize("command", REDRIVES)
def test_after_a_clean_up_the_latest_step_comes_first(scene, redrive, command):
    start_mailing(scene)
    result = redrive(command)
    choices = choices_in(result)
    assert result.exit_code == 1
    assert list(choices) == ["--from report", "--from mail", "--from report --keep-keys"]
    work = "mail (3 times), copies (2 times)"
    assert choices["--from report"].startswith(f"repeats finished work: nothing. It keeps: {work}.")
    assert choices["--from mail"] == f"repeats finished work: {work}. It keeps: nothing."
    assert choices["--from report --keep-keys"].endswith("these steps ran: undo do.")


def test_a_hidden_undo_log_leaves_only_the_earliest_step(scene, redrive):
    start_mailing(scene, hide_args=True)
    assert "a redrive from 'mail' repeats finished work: mail (3 times)" in redrive().stderr


def test_the_latest_step_says_which_error_it_would_keep(scene, redrive):
    def job():
        library.undo(scene.task.spec("tidy"), always=True)
        scene.step("copy")
        try:
            scene.step("report")
        finally:
            scene.step("mark")

    scene.start(job, broken={"report"})
    choices = choices_in(redrive())
    assert list(choices)[:3] == ["--from report", "--from copy", "--from mark"]
    assert "These steps raise their stored errors again: report." in choices["--from mark"]


@pytest.mark.parametrize("options", ["", "--from ship", "--from charge --keep-keys"])
def test_after_a_refund_the_earliest_step_comes_first_without_keep_keys(scene, redrive, options):
    def order():
        scene.step("mail")
        library.undo(scene.task.spec("refund"))
        scene.step("charge")
        scene.step("ship")

    scene.start(order, broken={"ship"})
    result = redrive(f"dead redrive ID {options}")
    choices = choices_in(result)
    assert result.exit_code == 1
    assert list(choices) == ["--from mail", "--from charge"]
    assert choices["--from charge"] == (
        "repeats finished work: charge. It keeps: mail. "
        "Use it only if no undo has reversed the work that it keeps."
    )


@pytest.mark.parametrize("command", REDRIVES)
def test_a_redrive_that_repeats_no_step_says_so(scene, redrive, command):
    def job():
        scene.step("fetch")
        scene.step("convert")
        raise library.NoRetry("the service could not convert it")

    scene.start(job)
    result = redrive(command)
    assert result.exit_code == 0
    assert result.stdout == "1 task redriven.\n"
    assert "A plain redrive repeats no step" in result.stderr
    assert choices_in(result) == {
        "--from convert": "repeats finished work: convert. It keeps: fetch."
    }


def test_the_first_choice_repeats_all_caught_failures(scene, redrive):
    def job():
        missing = []
        for name in "abcd":
            try:
                scene.step(name)
            except library.StepFailed:
                missing.append(name)
        if missing:
            raise library.NoRetry(f"missing: {missing}")

    scene.start(job, broken={"a", "c"})
    choices = list(choices_in(redrive()))
    assert choices == ["--from a", "--from c", "--from d", "--from a --keep-keys"]
    redrive(f"dead redrive ID {choices[0]}")
    assert scene.run() == "COMPLETED: b d a b c d"


def test_the_first_choice_after_a_clean_up_repeats_a_failed_parallel_step(scene, redrive):
    async def job():
        library.undo(scene.task.spec("tidy"), always=True)
        copy = library.step_async("copy", asyncio.sleep, 0.2)
        await asyncio.gather(copy, scene.step_async("manifest"))

    scene.start(job, broken={"manifest"})
    choices = list(choices_in(redrive()))
    assert choices[0] == "--from manifest"
    redrive(f"dead redrive ID {choices[0]}")
    assert scene.run() == "COMPLETED: tidy manifest tidy"


def test_a_stored_timeout_is_among_the_choices(scene, redrive):
    async def job():
        try:
            await asyncio.wait_for(library.step_async("fetch", asyncio.sleep, 60), 0.01)
        finally:
            await scene.step_async("mark")

    scene.start(job)
    assert list(choices_in(redrive())) == [
        "--from fetch",
        "--from mark",
        "--from fetch --keep-keys",
    ]


def test_a_redrive_that_repeats_a_failed_step_needs_no_advice(scene, redrive):
    child = scene.app.workflow(name="payment", max_retries=0)(lambda: scene.step("charge"))
    scene.start(lambda: child.submit().result(), broken={"charge"})
    assert redrive().stderr == ""
    assert scene.run() == "COMPLETED: charge"


@pytest.mark.parametrize("command", REDRIVES)
def test_a_parent_is_warned_of_a_child_that_has_handled_its_error(scene, redrive, command):
    @scene.app.workflow(name="payment", max_retries=0)
    def payment():
        try:
            scene.step("charge")
        finally:
            scene.step("mark")

    scene.start(lambda: payment.submit().result(), broken={"charge"})
    result = redrive(command)
    choices = choices_in(result)
    assert "likely to fail again at the child 'payment'" in result.stderr
    assert list(choices) == ["--from payment", "--from payment --keep-keys"]
    assert "child workflows repeat all their steps: payment" in choices["--from payment"]


def test_a_parent_is_told_to_redrive_a_child_that_has_rolled_back(scene, redrive):
    @scene.app.workflow(name="payment", max_retries=0)
    def payment():
        library.undo(scene.task.spec("refund"))
        scene.step("charge")
        scene.step("ship")

    scene.start(lambda: payment.submit().result(), broken={"ship"})
    (advised,) = re.findall(r"^  `taskq (.*?)`", redrive().stderr, re.MULTILINE)
    assert redrive(advised).exit_code == 0
    assert redrive().stderr == ""
    assert scene.run() == "COMPLETED: charge refund charge ship"


def define_saga(scene):
    @scene.app.workflow(name="saga", max_retries=0)
    def saga():
        library.undo(scene.task.spec("refund"))
        scene.step("charge")
        scene.step("ship")

    return saga


def define_marked_payment(scene):
    @scene.app.workflow(name="payment", max_retries=0)
    def payment():
        try:
            scene.step("pay")
        finally:
            scene.step("mark")

    return payment


def child_ids_of(scene):
    steps = scene.app.client.steps.read(scene.handle.id).steps
    return [str(step.child_id) for step in steps if step.child_id]


def test_each_child_that_has_rolled_back_gets_choices_under_its_own_id(scene, redrive):
    saga = define_saga(scene)
    scene.start(lambda: library.gather("all", [saga.spec(), saga.spec()]), broken={"ship"})
    child_ids = child_ids_of(scene)
    output = redrive().stderr
    assert re.findall(r"The choices for task (\S+),", output) == child_ids
    for advised in re.findall(r"^  `taskq (.*?)`", output, re.MULTILINE):
        assert redrive(advised).exit_code == 0
    redrive()
    assert scene.run().startswith("COMPLETED")


def test_a_parent_is_warned_of_each_child_that_has_handled_its_error(scene, redrive):
    payment = define_marked_payment(scene)
    scene.start(lambda: library.gather("all", [payment.spec(), payment.spec()]), broken={"pay"})
    first_id, second_id = child_ids_of(scene)
    result = redrive()
    assert f"the children 'all/0' ({first_id}), 'all/1' ({second_id})" in result.stderr
    assert list(choices_in(result)) == ["--from all/0", "--from all/0 --keep-keys"]


def test_children_with_undos_are_redriven_before_those_with_stored_errors(scene, redrive):
    payment = define_marked_payment(scene)
    saga = define_saga(scene)
    scene.start(
        lambda: library.gather("all", [payment.spec(), saga.spec()]), broken={"pay", "ship"}
    )
    payment_id, saga_id = child_ids_of(scene)
    output = redrive().stderr
    assert f"({payment_id}), which keeps its stored results" in output
    assert re.findall(r"The choices for task (\S+),", output) == [saga_id]


def test_the_advice_counts_the_children_that_it_has_not_examined(scene, redrive):
    payment = define_marked_payment(scene)
    scene.start(lambda: library.gather("all", [payment.spec()] * 10), broken={"pay"})
    assert "Dead child workflows that were not examined: 2." in redrive().stderr


def start_marked_parent(scene, child, broken):
    def order():
        try:
            child.options(step="child").submit().result()
        finally:
            scene.step("mark")

    scene.start(order, broken=broken)


@pytest.mark.parametrize("is_nested", [False, True])
def test_keep_keys_is_not_listed_for_a_child_that_has_run_its_undos(scene, redrive, is_nested):
    saga = define_saga(scene)
    outer = scene.app.workflow(name="outer", max_retries=0)(lambda: saga.submit().result())
    start_marked_parent(scene, outer if is_nested else saga, broken={"ship"})
    output = redrive().stderr
    assert "a redrive from 'child' repeats finished work: mark." in output
    assert "--keep-keys" not in output
    assert redrive("dead redrive ID --from child --keep-keys").exit_code == 1


def test_keep_keys_is_listed_for_a_child_that_has_only_cleaned_up(scene, redrive):
    @scene.app.workflow(name="export", max_retries=0)
    def export():
        library.undo(scene.task.spec("tidy"), always=True)
        scene.step("copy")

    start_marked_parent(scene, export, broken={"copy"})
    assert list(choices_in(redrive())) == ["--from child", "--from child --keep-keys"]
    assert redrive("dead redrive ID --from child --keep-keys").exit_code == 0


def test_the_advice_names_work_that_a_redrive_with_the_old_keys_has_not_reached(scene, redrive):
    def pay_all():
        for seller in ("ann", "bob", "cy"):
            with suppress(library.StepFailed):
                library.step("invoice", scene.do, f"invoice-{seller}")
                library.step("pay", scene.do, f"pay-{seller}")
        raise library.NoRetry("an invoice has failed")

    scene.start(pay_all, broken={"invoice-ann"})
    scene.redrive_from("invoice", keep_keys=True)  # It stops at Ann's payment.
    advice = " ".join(redrive().stderr.split())
    assert "work from before the last redrive: invoice (2 times), pay (2 times)." in advice

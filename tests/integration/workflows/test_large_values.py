"""Everything that a workflow stores or sends has one size limit: `result_size_max`."""

import pytest

import taskq
from taskq.client.features.steps import WHOLE_VALUES
from taskq.commands import Configure
from taskq.limits import CONTENT_SIZE_DEFAULT, FRAME_SIZE_MAX, MIB
from taskq.messages.steps import ReadSteps
from taskq.testing import Broker
from tests.integration.workflows.conftest import error_of, state_of

pytestmark = pytest.mark.lengthy

# Its JSON has the default limit.
LARGEST = "x" * (CONTENT_SIZE_DEFAULT - len('""'))
# This also fits into arguments, and when it is encrypted.
LARGE = LARGEST[:-200]

document = taskq.Signal("document", str, answer=str)


@pytest.fixture
def undone(app):
    """Returns the sizes of the texts with which the task `refund` has run."""
    sizes = []
    app.task(name="refund")(lambda text="": sizes.append(len(text)))
    return sizes


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_steps_children_signals_answers_and_graphs_take_large_values(broker, is_encrypted):
    codec = taskq.Encrypted([taskq.Encrypted.create_key()]) if is_encrypted else "json"
    with taskq.App(broker.url, codec=codec) as app:
        echo = app.task(name="echo")(lambda text: text)

        @app.workflow
        def receiver():
            document.answer(document.wait())

        @app.workflow
        def sender(to):
            text = taskq.step("scan", lambda: LARGE)
            return document.ask(to, echo.submit(text).result())

        handle = sender.submit(str(receiver.submit().id))
        graph = taskq.chain(echo.spec(LARGE[:-500]), echo).submit()
        broker.run(app)
        assert handle.result(0) == LARGE
        assert graph.result(0) == LARGE[:-500]


def test_an_undo_takes_large_arguments_and_the_largest_result_outlasts_it(app, broker, undone):
    @app.workflow
    def order():
        taskq.undo(app.tasks["refund"].spec(LARGE), always=True)
        return LARGEST

    handle = order.submit()
    broker.run(app)
    assert handle.result(0) == LARGEST
    assert undone == [len(LARGE)]


def steps_for_ever(app):
    for _ in range(20):
        taskq.step("scan", lambda: LARGEST)


def children_for_ever(app):
    for _ in range(20):
        app.tasks["scan"].submit().result()


def answers_for_ever(app):
    for _ in document.each():
        document.answer(LARGEST)


def undos_for_ever(app):
    for number in range(20):
        taskq.undo(app.tasks["refund"].spec(f"{number}{LARGE}"))
        taskq.step("work", int)


@pytest.mark.parametrize(
    ("code", "error"),
    [
        (lambda app: taskq.step("scan", lambda: LARGEST + "x"), "may have 3,145,728"),
        (lambda app: app.tasks["refund"].submit(LARGEST).result(), "PAYLOAD_TOO_LARGE"),
        (lambda app: taskq.undo(app.tasks["refund"].spec(LARGEST)), "may have 3,145,728"),
        (lambda app: document.send("key", LARGEST + "x"), "may have 3,145,728"),
        (lambda app: document.answer(document.wait() + LARGEST), "may have 3,145,728"),
        (lambda app: taskq.chain(app.tasks["refund"].spec(LARGEST)).submit(), "the plan has"),
        (steps_for_ever, "no space left"),
        (children_for_ever, "in all"),
        (answers_for_ever, "in all"),
        (undos_for_ever, "in all"),
    ],
)
def test_a_value_that_does_not_fit_is_an_error_and_the_undo_runs(app, broker, undone, code, error):
    app.task(name="scan")(lambda: LARGEST)

    @app.workflow(max_retries=0)
    def order():
        taskq.undo(app.tasks["refund"].spec())
        return code(app)

    handle = order.submit()
    for _ in range(12):
        document.send(handle, "x")
    broker.run(app)
    assert error in error_of(handle)
    assert undone[-1:] == [0]


@pytest.mark.parametrize("size", [4 * MIB, FRAME_SIZE_MAX - 1, FRAME_SIZE_MAX + 1])
@pytest.mark.parametrize(
    ("use", "error"),
    [
        (lambda spec: taskq.gather("alone", [spec]), "'alone/0' was refused: payload: "),
        (taskq.undo, "ValueError: spec: has "),
        (lambda spec: taskq.chain(spec).submit(), "ValueError: the plan has "),
    ],
)
def test_arguments_of_any_excessive_size_let_the_undo_run(app, broker, undone, use, error, size):
    scan = app.task(name="scan")(taskq.raw(lambda payload: None))

    @app.workflow(max_retries=0)
    def order():
        taskq.undo(app.tasks["refund"].spec())
        use(scan.spec(bytes(size)))

    handle = order.submit()
    broker.run(app)
    assert error in error_of(handle)
    assert undone == [0]


def test_a_child_that_exceeds_a_frame_fails_alone(app, work):
    measure = app.task(name="measure")(lambda text: len(text) + 1)

    @app.workflow
    def order():
        specs = [measure.spec("x"), measure.spec("x" * FRAME_SIZE_MAX), measure.spec("xx")]
        return [str(result) for result in taskq.gather("sizes", specs, errors="return")]

    handle = order.submit()
    work()
    first, refused, last = handle.result(0)
    assert first == "2"
    assert refused.endswith("(payload_size_max) [PAYLOAD_TOO_LARGE]")
    assert last == "3"


@pytest.mark.parametrize("size", [4 * MIB, FRAME_SIZE_MAX - 1, FRAME_SIZE_MAX + 1])
def test_a_submit_of_any_excessive_size_has_the_same_error_code(app, size):
    with pytest.raises(taskq.InvalidRequest) as raised:
        app.client.submit("scans", bytes(size))
    assert raised.value.code == "PAYLOAD_TOO_LARGE"


def test_a_result_that_is_too_large_leaves_the_undos_to_an_operator(app, broker, undone):
    @app.workflow
    def order():
        taskq.undo(app.tasks["refund"].spec())
        return LARGEST + "x"

    handle = order.submit()
    broker.run(app)
    assert "exceed result_size_max" in error_of(handle)
    assert undone == []
    handle.cancel()
    broker.run(app)
    assert undone == [0]


def test_a_worker_follows_a_limit_that_is_raised(app, broker):
    @app.workflow
    def scan():
        taskq.step("small", int)
        return len(taskq.step("large", lambda: LARGEST + "x"))

    refused = scan.submit()
    broker.run(app)
    assert state_of(refused) == "DEAD"
    broker._engine._carry_out(Configure({"result_size_max": 4 * MIB}), lambda *_: None)
    accepted = scan.submit()
    broker.run(app)
    assert accepted.result(0) == len(LARGEST) + 1


def test_a_low_limit_for_results_leaves_steps_their_mebibyte():
    with Broker(settings={"result_size_max": 1_000}) as broker, taskq.App(broker.url) as app:
        handle = app.workflow(lambda: len(taskq.step("scan", lambda: "x" * 900_000))).submit()
        broker.run(app)
        assert handle.result(0) == 900_000


def test_a_page_ends_before_the_value_that_would_overfill_it(app, broker):
    @app.workflow
    def scan():
        for size in (3 * MIB // 2, len(LARGEST), 1):
            taskq.step("scan", LARGEST.__getitem__, slice(size))

    handle = scan.submit()
    broker.run(app)
    first_page = app.client.call(ReadSteps(handle.id.bytes, value_size_max=WHOLE_VALUES))
    assert sum(step.size for step in first_page.steps) < 2 * MIB
    steps = app.client.steps.read(handle.id, value_size=WHOLE_VALUES).steps
    sizes = [len(step.value) for step in steps if step.kind == "step"]
    assert sizes == [3 * MIB // 2 + 2, CONTENT_SIZE_DEFAULT, 3]

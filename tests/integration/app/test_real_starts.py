"""Which functions really start in a worker that claims ahead, or shares its slots by weight."""

import signal
import time
from collections import Counter

import pytest

import taskq
from taskq.functions.target import WorkerError
from tests.waiting import until

pytestmark = pytest.mark.slow

NOTING = """
import time
from taskq.worker import metering
metering.SHORT_SECS = 0.02  # also a busy machine shall claim ahead
app = taskq.App(queue=os.environ["Q"])
starts = os.open("starts", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

def note(word):
    os.write(starts, f"{word}\\n".encode())
    while word.startswith("long") and not os.path.exists("go"):
        time.sleep(0.01)
    if word == "429":
        raise taskq.Pause(os.environ["Q"], 600)

async def note_async(word):
    note(word)

app.task(note_async if os.environ["EXECUTOR"] == "coroutine" else note, name="note")
app.task(name="other", lane="tenant")(lambda tenant: None)
"""
SHORT = [str(number) for number in range(300)]
EXECUTORS = ["process", "thread", "coroutine"]


class Noting:
    def __init__(self, lab, app):
        self.lab, self.app = lab, app
        self.task = app.task(name="note")(lambda word: None)
        lab.write(noting=NOTING)
        (lab.folder / "starts").touch()

    def submit(self, words, **options):
        return self.app.submit_many(map(self.task.options(**options).spec, words))

    def work(self, executor, *options):
        options = options or ["--concurrency=1"]
        return self.lab.work("noting:app", f"--executor={executor}", *options, EXECUTOR=executor)

    def starts(self, at_least=0):
        path = self.lab.folder / "starts"
        until(lambda: len(path.read_text().split()) >= at_least)
        return path.read_text().split()

    def go(self):
        (self.lab.folder / "go").touch()

    def limit(self):
        return next(one for one in self.app.limits.list() if one.name == self.lab.queue)


@pytest.fixture
def noting(lab, node):
    with taskq.App(node, queue=lab.queue) as app:
        yield Noting(lab, app)


@pytest.mark.parametrize("executor", EXECUTORS)
def test_nothing_starts_after_a_pause_and_the_rate_has_only_real_starts(noting, lab, executor):
    noting.app.limits.put(lab.queue, rate="1000/h")
    noting.submit([*SHORT, "429", *SHORT], limits=[lab.queue])
    noting.work(executor)
    until(lambda: (noting.limit().holding, noting.limit().running) == ("limit_closed", 0))
    assert noting.starts() == [*SHORT, "429"]
    assert noting.limit().started == len(SHORT) + 1


@pytest.mark.parametrize(
    ("executor", "how"), [("process", "close"), ("thread", "block"), ("coroutine", "close")]
)
def test_what_waits_behind_a_long_run_obeys_a_closed_limit_or_a_block(noting, lab, executor, how):
    noting.app.limits.put(lab.queue, rate="1000/h")
    noting.submit([*SHORT, "long", *SHORT], limits=[lab.queue], lane=lab.queue)
    noting.work(executor)
    noting.starts(len(SHORT) + 1)
    if how == "close":
        noting.app.limits.close(lab.queue, 600)
    else:
        noting.app.blocks.put(lane=lab.queue)
    time.sleep(0.03)  # the least length of the long run
    noting.go()
    until(lambda: not noting.limit().running)
    assert noting.starts() == [*SHORT, "long"]
    assert noting.limit().started == len(SHORT) + 1


def test_a_fixed_prefetch_does_not_count_after_a_stop(noting, lab):
    noting.app.limits.put(lab.queue, rate="1000/h")
    noting.submit(["long", *SHORT], limits=[lab.queue])
    worker = noting.work("thread", "--concurrency=1", "--prefetch=5")
    noting.starts(1)
    worker.terminate()
    until(lambda: noting.limit().running == 1)
    assert noting.limit().started == 1
    noting.go()


def test_a_stalled_worker_does_not_start_what_lay_in_its_socket(noting, lab):
    noting.app.limits.put(lab.queue, rate="1000/h")
    worker = noting.work("thread", "--concurrency=8")
    for word in "abc":
        noting.submit([word], limits=[lab.queue])[0].result(timeout=30)
    worker.send_signal(signal.SIGSTOP)
    try:
        noting.submit(["late"], limits=[lab.queue])
        until(lambda: noting.limit().running)
        noting.app.limits.close(lab.queue, 600)
        time.sleep(0.21)  # the least length of the stall
    finally:
        worker.send_signal(signal.SIGCONT)
    until(lambda: not noting.limit().running)
    assert (noting.starts(), noting.limit().started) == (["a", "b", "c"], 3)


@pytest.mark.parametrize("lane", ["large", None])
def test_another_tenant_is_next_when_short_tasks_turn_long(noting, lane):
    handles = noting.submit([*SHORT, "long", *SHORT], lane=lane)
    noting.work("process")
    noting.starts(len(SHORT) + 1)
    noting.submit(["small"], lane="small")
    time.sleep(0.21)  # the least length of the long run
    until(lambda: handles[len(SHORT) + 1].status().state is taskq.TaskState.READY)
    noting.go()
    handles[-1].result(timeout=30)
    starts = noting.starts()
    assert starts.index("small") <= len(SHORT) + 2
    assert [word for word in starts if word != "small"] == [*SHORT, "long", *SHORT]


@pytest.mark.parametrize("defined", ['lane="tenant"', ""])
def test_long_tasks_that_surprise_a_worker_lose_nothing_of_their_rate(noting, lab, defined):
    lab.write(noting=NOTING.replace('lane="tenant"', defined))
    noting.work("process")
    noting.submit(SHORT)[-1].result(timeout=30)
    handles = noting.submit(["long"] * 9, lane="a", lane_rate="6/h")
    noting.starts(len(SHORT) + 1)
    until(lambda: handles[1].status().state is taskq.TaskState.READY)
    noting.go()
    handles[5].result(timeout=30)
    assert handles[6].status().waits.code == "lane_rate_used"
    assert noting.starts().count("long") == 6


def test_queues_share_the_slots_by_weight_and_lend_them(noting, lab):
    a, b, c = (f"{lab.queue}.{name}" for name in "abc")
    noting.submit(["long-a"] * 20, queue=a)
    noting.submit(["long-b"] * 20, queue=b)
    noting.submit(SHORT, queue=c)
    noting.work("thread", "--concurrency=8", f"--queue={a}=3", f"--queue={b}=1", f"--queue={c}=4")
    starts = noting.starts(len(SHORT) + 8)
    assert Counter(word for word in starts if "long" in word) == {"long-a": 6, "long-b": 2}
    noting.go()


@pytest.mark.parametrize(
    ("queues", "text"),
    [
        (["a=1.5"], "weight of queue a must be a whole number from 1 to 1000, not '1.5'"),
        (["a=3", "b"], "--queue b: with weights, write every queue as NAME=WEIGHT"),
        (["a=3", "a=1"], "a has two weights"),
    ],
)
def test_the_command_refuses_bad_weights(lab, queues, text):
    assert lab.work("time:sleep", *(f"--queue={one}" for one in queues)).wait(30) == 2
    assert text in lab.log()


@pytest.mark.parametrize("weight", [0, -1, 1001, 0.5, True, None, "3"])
def test_a_worker_refuses_bad_weights(weight):
    with pytest.raises(WorkerError, match="weight of queue a"):
        taskq.Worker(None, "time:sleep", {"a": weight})

"""Random runs write, and readers of every pace read. Plain lists say what they must end with."""

import random
from collections import defaultdict

import pytest

from taskq import Again, Gap, commands
from taskq.client.output import Follower
from taskq.messages.steps import RedriveFrom, Restart
from tests.unit.machine.output.writers import Writers, make_rings_small

LEASE_MS = 1_000


class Reader:
    def __init__(self, task_id, pace):
        self.follower, self.pace = Follower(task_id), pace
        self.pieces, self.number, self.has_gap = defaultdict(list), 0, False

    def read(self, desk, chance):
        items = desk.take(self.follower)
        if len(items) > 1 and chance.random() < 0.3:  # it is cut off in the middle of a page
            items = items[: chance.randrange(1, len(items))]
            self.follower = Follower(self.follower.task_id, items[-1])
        for item in items:
            if isinstance(item, Gap):
                self.has_gap = True
            elif isinstance(item, Again):
                self.pieces[item.step or ""] = []
            else:
                assert item.number == self.number + 1
                self.pieces[item.step or ""].append(item)
            self.number = item.number


class Life:
    """`written`: step -> what its last run has written. `running`: begun, and without a result."""

    def __init__(self, seed):
        self.chance, self.desk = random.Random(seed), Writers(restart_every=7)
        self.desk.configure(max_lease_expiries=1_000)
        self.steps = list("abcde") if seed % 3 else [""]
        self.id = self.desk.new_id(name="flow", max_retries=1_000, backoff_ms=1, backoff_max_ms=1)
        self.written, self.sent, self.count = {}, [], 0
        self.running = set()
        self.restart_count, self.labels, self.has_written = 0, {}, False
        self.readers = [Reader(self.id, pace) for pace in (1.0, 0.3, 0.05, 0.0)]
        self.claim()

    def claim(self):
        (self.run,) = self.desk.claim(1, lease_ms=LEASE_MS)
        for step in self.running:
            self.written[self.labels.get(step, step)] = []
        self.running = set()
        if self.steps == [""]:
            self.begin("")

    def open_steps(self):
        return [step for step in self.steps if step not in self.desk.steps(self.id)]

    def begin(self, step):
        if step not in self.running:
            self.running.add(step)
            self.written[self.labels.get(step, step)] = []

    def write(self, step):
        self.begin(step)
        is_anew = self.chance.random() < 0.05
        texts = [f"{step}{self.count + one}" for one in range(self.chance.randint(1, 9))]
        self.count += len(texts)
        label = self.labels.get(step, step)
        self.written[label] = ([] if is_anew else self.written[label]) + texts
        self.has_written = True
        self.sent.append(self.desk.next_write(self.run, *texts, step=step, again=is_anew))
        self.desk.send_write(self.sent[-1])

    def end_run(self):
        desk, run = self.desk, self.run[:2]
        how = self.chance.randrange(4 if self.steps == [""] else 6)
        if how == 0:
            desk.do(commands.Nack(*run))
        elif how == 1:
            desk.fail(self.run)
        elif how == 2:
            desk.wait(LEASE_MS)
        elif how == 4:
            desk.do(Restart(*run))
            self.restart_count += self.has_written
            self.running = set()
            used = [step for step in self.steps if self.written.get(step)]
            self.labels = {step: f"{step} #{self.restart_count + 1}" for step in used}
        else:
            desk.bury(self.run)
            first = self.chance.choice(["", *desk.steps(self.id)])
            desk.do(commands.RedriveDead([self.id]) if how == 3 else RedriveFrom(self.id, first))
        desk.wait(10)
        self.claim()

    def step(self):
        drawn, steps = self.chance.random(), self.open_steps()
        if drawn < 0.15 or not steps:
            self.end_run()
        elif drawn < 0.3 and self.sent:
            self.desk.send_write(self.chance.choice(self.sent))
        elif drawn < 0.45 and steps != [""]:
            self.begin(step := self.chance.choice(steps))
            self.desk.put(self.run, step)
            self.running.remove(step)
        else:
            self.write(self.chance.choice(steps))
        for reader in self.readers:
            if self.chance.random() < reader.pace:
                reader.read(self.desk, self.chance)
                while reader.pace == 1.0 and not reader.follower.is_current:
                    reader.read(self.desk, self.chance)

    def check(self):
        self.desk.finish(self.run)
        kept = self.desk.read(self.id)
        for reader in self.readers:
            while not reader.follower.is_over:
                reader.read(self.desk, self.chance)
            for step, written in self.written.items():
                read = reader.pieces[step]
                wanted = [one for one in written if one in read or one in kept]
                assert read == (wanted if reader.has_gap else written)
        assert [self.readers[0].has_gap, self.readers[-1].has_gap] == [False, True]
        self.desk.act("delete", self.id)
        self.desk.settle()
        assert self.desk.output_keys() == []


MORE_SEEDS = [range(first, first + 12) for first in range(12, 300, 12)]


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "seeds", [range(12), *(pytest.param(one, marks=pytest.mark.thorough) for one in MORE_SEEDS)]
)
def test_readers_end_with_what_the_last_run_of_each_step_wrote(seeds, monkeypatch):
    make_rings_small(monkeypatch)
    for seed in seeds:
        life = Life(seed)
        for _ in range(80):
            life.step()
        life.check()

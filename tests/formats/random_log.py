"""Seeded random logs that use every feature of a release, and what a machine did with them.

    python -m tests.formats.random_log FILE ENTRIES SEED...

It is run with the packages of a release, at the highest level of that release. FILE gets
a msgpack array per seed: the entries, each with what `Observed.apply` said, and what occurred.
"""

import itertools
import random
import sys
from collections import Counter
from pathlib import Path

import msgpack

from taskq import commands
from taskq.errors import ErrorCode, Refusal
from taskq.levels import LEVEL_MAX
from taskq.machine.schedules.planner import Planner
from taskq.messages import flow, maps, schedules
from taskq.results import BatchReply
from tests.formats.observed import Observed

try:
    from taskq.machine.records.entry import encode_entry
except ImportError:  # version 0.2.0
    from taskq.machine.entry import encode_entry

if LEVEL_MAX >= 3:
    from taskq.messages import actions, output, steps

WALL = 1_800_000_000_000
QUEUES = ("q", "q", "q", "r", "s")
NAMES = ("m", "m", "n")
LIMITS = ("x", "y", "z")
STEPS = ("a", "a/1", "a/2", "b", "c", "d")
SCHEDULES = ("a", "b", "c", "d")
WORKERS = [bytes([letter]) * 16 for letter in b"uvw"]
CONFLICTS = (
    {},
    {"on_conflict": "join"},
    {"on_conflict": "refuse"},
    {"on_conflict": "replace"},
    {"unique_for_ms": 1_500},
    {"unique_for_ms": 1_500, "on_conflict": "replace"},
    {"unique_for_ms": 1_500, "on_conflict": "refuse"},
    {"debounce_ms": 200},
    {"debounce_ms": 50},
    {"debounce_ms": 300, "debounce_max_ms": 500},
)


class Log:
    def __init__(self, seed):
        self.seed, self.random = seed, random.Random(seed)
        self.node, self.planner = Observed(), Planner()
        self.steps, self.seen = [], Counter()
        self.now = self.number = 0
        self.level, self.wall_ahead = 1, WALL
        self.ids, self.runs, self.ended, self.sent = [bytes(16)], [], [], []
        # Each seed has a mix of its own: few keys or many, a backlog or none.
        pick = self.pick
        self.lane_share, self.limit_share = pick(0.1, 0.6, 1), pick(0, 0.4, 0.9)
        self.key_share = pick(0.1, 0.4, 0.9)
        self.lanes, self.keys = "abcdefgh"[: pick(2, 3, 8)], "klmno"[: pick(1, 2, 5)]
        self.weights = {
            self.submit: pick(6, 12),
            self.claim: pick(8, 14),
            self.end: pick(8, 16),
            self.operate: pick(1, 4),
            self.control: pick(1, 3),
            self.schedule: pick(0, 1, 4),
            self.map: pick(0, 1, 6),
            self.work: 1,
            self.repeat: 1,
        }
        self.flows, self.sequences = [bytes(16)], Counter()
        if LEVEL_MAX >= 3:
            self.weights |= {
                self.step: pick(2, 14),
                self.signal: pick(2, 8),
                self.write: pick(1, 5),
                self.act: 2,
            }

    def pick(self, *values):
        return self.random.choice(values)

    def chance(self, share):
        return self.random.random() < share

    @property
    def wall(self):
        return self.wall_ahead + self.now

    def live(self, entry_count):
        self.do(self.settings(), *map(self.register, WORKERS))
        for _ in range(self.pick(0, 0, 20)):  # tasks of level 1 stay in the state
            self.do(self.pick(self.submit, self.submit, self.claim, self.end)())
        self.level = LEVEL_MAX
        self.do(commands.RaiseLevel(LEVEL_MAX), self.settings(), *map(self.put_limit, LIMITS))
        while len(self.steps) < entry_count:
            count = self.pick(1, 1, 1, 2, 3, 8)
            makers = self.random.choices(list(self.weights), self.weights.values(), k=count)
            self.do(*(make() for make in makers))
            self.wait()
        if self.seed % 10 == 0:
            self.crowd_maps()
        if self.seed % 10 == 1 and self.level >= 3:
            self.crowd_steps()

    def crowd_maps(self):
        """Values that need the room of more keys than one entry evicts."""
        self.do(commands.Configure({"retention_size_max": 400_000}))
        self.do(*(maps.SetKey("crowd", str(key), b"", 60_000, None, True) for key in range(4_000)))
        for size in (150_000, 390_000, 390_000):
            self.do(maps.SetKey("crowd", "large", bytes(size)))

    def crowd_steps(self):
        """More signals, children and expired tasks than one entry acts on."""
        room = ("queue_depth_threshold", "queue_bytes_threshold", "steps_size_max", "suspended_max")
        task_id, worker = self.new_id(), self.new_id()
        claims = (commands.ClaimTask(worker, n, n, ["crowd"]) for n in itertools.count(1))
        self.do(commands.Configure(dict.fromkeys(room, 1 << 30)))
        self.do(commands.SubmitTask(task_id, "crowd"))
        self.do(*(steps.Signal(task_id, "go", str(key)) for key in range(1_100)))
        for read in ([1], [2, 3], [1_050]):
            self.do(next(claims))
            self.do(steps.Restart(task_id, self.runs[-1][1], b"", read))
            self.do(commands.Advance())
        self.do(next(claims))
        for _ in range(2):
            tasks = [flow.NewTask(self.new_id(), "crowd", ttl_ms=1) for _ in range(700)]
            self.do(steps.PutSteps(*self.runs[-1], [], [[one.id.hex(), one] for one in tasks]))
        self.now += 2
        self.do(*itertools.islice(claims, 12))
        self.do(commands.CancelTask(task_id, True), actions.ActOnIds("delete", [task_id]))
        for _ in range(6):
            self.do(commands.Advance())

    def do(self, *many):
        entry = encode_entry(self.now, self.wall, many, self.level)
        self.steps.append((entry, self.node.apply(entry)))
        self.sent = [*self.sent[-20:], *many]
        for command, reply in zip(many, self.node.replies, strict=True):
            self.note(command, reply)

    def note(self, command, reply):
        name = type(command).__name__
        answers = [one for _, one in reply.answers] if type(reply) is BatchReply else [reply]
        for answer in answers:
            if isinstance(answer, Refusal):
                self.seen[f"{name} {ErrorCode(answer.code).name}"] += 1
            else:
                self.seen[f"{name} joined" if getattr(answer, "joined", False) else name] += 1
        if name == "ClaimTask" and not isinstance(reply, Refusal):
            self.runs += [tuple(task[:2]) for task in reply.tasks]
            self.ids += [task[0] for task in reply.tasks]

    def wait(self):
        """Time passes, and the leader proposes what is due, mostly at once."""
        self.now += 4_000 if self.chance(0.01) else self.pick(0, 0, 1, 7, 40, 150)
        if self.chance(0.004):
            self.wall_ahead += self.pick(-90_000, -500, 3_000, 90_000)
        machine = self.node.machine
        elapsed, wall = machine.next_due()
        if (elapsed <= self.now or wall <= self.wall) and self.chance(0.8):
            self.do(commands.Advance(self.pick(1, 3, 1_000, 1_000)))
        if self.chance(0.5) and (fire := self.planner.plan(machine.state, self.wall)):
            self.do(fire)
        if self.chance(0.05):
            self.do(commands.Retain(self.pick(2, 1_000)))

    def settings(self):
        pick = self.pick
        later = {"steps_size_max": 4_000, "suspended_max": 3, "output_size_max": 20_000}
        return commands.Configure(
            {
                **{name: pick(low, 1 << 30) for name, low in later.items() if self.level >= 3},
                "queue_depth_threshold": pick(40, 100_000, 100_000),
                "queue_bytes_threshold": pick(60_000, 1 << 30, 1 << 30),
                "lease_ms": pick(1_000, 30_000),
                "max_lease_expiries": pick(1, 5),
                "max_batch_claim": pick(10, 1_000),
                "retention_ms": pick(1_000, 5_000, 1 << 30),
                "retention_size_max": pick(3_000, 20_000, 1 << 30),
                "dead_retention_ms": pick(3_000, 1 << 30),
                "dead_size_max": pick(5_000, 1 << 30),
                "dedup_window_ms": pick(300, 3_000, 600_000),
            }
        )

    def new_id(self):
        self.number += 1
        ordered = self.wall.to_bytes(6) + b"\x70" + self.number.to_bytes(9)
        kinds = (ordered, self.random.randbytes(16), self.number.to_bytes(16))
        self.ids.append(kinds[self.seed % 3 if self.chance(0.9) else 0])
        return self.ids[-1]

    def recent_id(self):
        return self.pick(*self.ids[-self.pick(3, 15, 200) :])

    def terms(self):
        pick, terms = self.pick, {}
        if self.chance(self.lane_share):
            terms |= {"lane": pick(*self.lanes), "lane_concurrency": pick(0, 0, 0, 1, 2)}
        if self.chance(self.limit_share):
            terms["limits"] = pick("x", "y", "z", "x,y", "y,z", "x,y,z")
        if self.chance(self.key_share):
            terms |= {"unique": pick(*self.keys), **pick(*CONFLICTS)}
        if self.chance(0.03):
            terms["notify"] = "http://127.0.0.1/told"
        if self.level >= 3:
            terms |= {"tags": pick("", "", "t", "t,u:1"), "keep_args": pick(0, 1)}
            if "lane" in terms:
                terms["lane_rate"] = pick("", "", "", "5/s")
        return {name: str(value) for name, value in terms.items() if value}

    def options(self):
        pick = self.pick
        return {
            "payload": self.random.randbytes(pick(0, 3, 3, 3, 1_500)),
            "priority": pick(100, 100, 100, 200, 0),
            "ttl_ms": pick(None, None, None, 300, 2_000),
            "timeout_ms": pick(None, None, None, 400),
            "max_retries": pick(0, 1, 3),
            "backoff_ms": pick(0, 100, 5_000),
            "headers": pick({}, {}, {"trace": str(self.number)}),
            "keep_result": self.chance(0.8),
        }

    def task(self):
        pick = self.pick
        when = pick(*[{}] * 8, {"delay_ms": 300}, {"run_at_wall_ms": self.wall + pick(-5, 900)})
        return commands.SubmitTask(None, pick(*QUEUES), pick(*NAMES), **self.options(), **when)

    def submit(self):
        count = 40 if self.chance(0.02) else self.pick(1, 1, 1, 2, 5)
        alike, first, terms = self.chance(0.5), self.task(), self.terms()
        tasks = [(first if alike else self.task())._replace(id=self.new_id()) for _ in range(count)]
        if self.level == 1 or self.chance(0.15):
            return tasks[0] if count == 1 else commands.SubmitTasks(tasks)
        termed = [flow.NewTask(*task, terms if alike else self.terms()) for task in tasks]
        return flow.Enqueue(termed, self.chance(0.3))

    def claim(self):
        pick = self.pick
        self.number += 1
        queues = pick(["q"], ["q"], ["r"], ["s", "q"], ["q", "r", "s"], ["taskq.webhooks", "r"])
        floor, count = max(1, self.number - pick(0, 30)), pick(1, 1, 2, 3, 20)
        lease_ms = pick(None, None, 1_000)
        return commands.ClaimTask(pick(*WORKERS), self.number, floor, queues, count, 0, lease_ms)

    def run(self):
        """Mostly one that may be under way; sometimes one that has ended."""
        if self.runs and self.chance(0.95):
            self.ended.append(self.runs.pop(-self.random.randint(1, min(len(self.runs), 12))))
            return self.ended[-1]
        return self.pick((bytes(16), 1), *self.ended[-5:])

    def end(self):
        pick, run = self.pick, self.run()
        if self.chance(0.15):
            runs = [run, *(self.run() for _ in range(pick(1, 6)))]
            return commands.TaskResults([commands.TaskResult(*one, True, b"r") for one in runs])
        outcomes = [
            *[commands.Ack(*run)] * 3,
            commands.TaskResult(*run, True, bytes(pick(1, 1_500))),
            *[commands.TaskResult(*run, False, None, "no", self.chance(0.7))] * 3,
            commands.Nack(*run, pick(0, 0, 100), self.chance(0.2)),
        ]
        if self.level > 1:
            pause = flow.PauseRun(*run, pick(*LIMITS), pick(0, 200))
            outcomes.append(pick(pause, flow.RetryAfter(*run, "later", pick(0, 300))))
        return pick(*outcomes)

    def operate(self):
        pick, queue = self.pick, self.pick(*QUEUES)
        dead = [task[0] for task in self.node.machine.ask(commands.ListDead()).tasks]
        some = [pick(*dead, self.recent_id()) for _ in range(pick(1, 4))]
        running = pick(*self.runs[-8:], (bytes(16), 1))[0]
        return pick(
            *[commands.CancelTask(self.recent_id(), self.chance(0.3))] * 3,
            *[commands.CancelTask(running, self.chance(0.3))] * 3,
            *[commands.RedriveDead(some)] * 4,
            commands.DeleteDead(some),
            commands.PurgeQueue(queue, pick(1, 3, 1_000)),
            pick(commands.PauseQueue(queue), *[commands.ResumeQueue(queue)] * 4),
            *[commands.ResumeQueue(queue)] * 2,
            pick(commands.CreateQueue(pick("s", "t"), 10), commands.DeleteQueue(pick("s", "t"))),
            pick(self.settings(), commands.SkipTokens(5)),
        )

    def put_limit(self, name):
        pick = self.pick
        return flow.PutLimit(name, pick(0, 0, 2, 10), pick(100, 1_000), pick(0, 1, 2, 5))

    def control(self):
        pick, limit = self.pick, self.pick(*LIMITS)
        block = pick(("n", ""), ("", "a"), ("m", "b"))
        return pick(
            *[self.put_limit(limit)] * 4,
            flow.DeleteLimit(limit),
            flow.CloseLimit(limit, pick(0, 300, 2_000), "note"),
            *[flow.WeighLane(pick(*self.lanes), pick(1, 2, 5))] * 2,
            *[flow.BlockTasks(*block, pick(0, self.wall + 600), "note")] * 2,
            *[flow.UnblockTasks(*block)] * 3,
        )

    def put_schedule(self, name):
        pick = self.pick
        timing = pick({"every_ms": 300}, {"every_ms": 1_100}, {"cron": "*/2 * * * * *"})
        return schedules.PutSchedule(
            name,
            pick(*QUEUES),
            pick(*NAMES),
            end_wall_ms=pick(None, None, self.wall + 3_000),
            jitter_ms=pick(0, 0, 200),
            overlap=pick(*schedules.OVERLAPS),
            catch_up=pick("last", "none", "last", "none", "all"),
            grace_ms=1_000,
            terms=pick({}, self.terms()),
            **timing,
            **self.options(),
        )

    def schedule(self):
        pick, name = self.pick, self.pick(*SCHEDULES)
        declared = [self.put_schedule(one) for one in self.random.sample("defg", pick(0, 1, 3))]
        version, written = pick("", "1.2", "1.10", "1.4.post1", "1.4"), WALL + pick(0, 1, 2)
        queues, force = pick(["q"], ["q", "r"], ["s"]), self.chance(0.1)
        second = self.wall // 1_000 * 1_000
        declare = schedules.DeclareSchedules(pick("A", "B"), declared, version, written, queues)
        if self.level >= 3 and self.chance(0.5):
            declare = schedules.DeclareRelease(
                *declare, pick(b"1", b"2"), ["q m"], ["jobs"] * len(declared), ["jobs"]
            )
        return pick(
            *[self.put_schedule(name)] * 3,
            *[declare._replace(force=force)] * 2,
            schedules.DeleteSchedule(name),
            schedules.PauseSchedule(name, "note"),
            schedules.ResumeSchedule(name),
            schedules.TriggerSchedule(name, pick(None, self.new_id())),
            schedules.BackfillSchedule([second - 2_000, second, second + pick(0, 1_000)], name),
        )

    def map(self):
        pick, name, key = self.pick, self.pick("m", "m", "n"), f"k{self.random.randrange(30)}"
        change_id, ttl_ms = pick(None, self.random.randbytes(16)), pick(None, 400, 60_000, 60_000)
        value, version = pick(b"1", bytes(300), bytes(1_200)), pick(None, None, None, 0)
        evictable = ttl_ms is not None and self.chance(0.7)
        store = maps.SetKey(
            name, pick(key, key, None), value, ttl_ms, version, evictable, change_id
        )
        if self.chance(0.03):
            return maps.ClearMap(name, change_id)
        add = maps.AddToKey(name, key, pick(1, -3), ttl_ms, change_id)
        return pick(store, store, store, add, maps.DeleteKey(name, key, version, change_id))

    def running(self):
        """A run that goes on, and most often that of a workflow."""
        valid = [run for run in self.runs[-40:] if self.node.machine.is_valid(run[1])]
        flows = [run for run in valid if run[0] in self.flows[-30:] and self.chance(0.7)]
        return self.pick(*(flows or valid or [(bytes(16), 1)]))

    def child(self):
        task = flow.NewTask(self.new_id(), *self.task()[1:], self.pick({}, self.terms()))
        return steps.Child(self.pick(*STEPS), task)

    def step(self):
        pick, run = self.pick, self.running()
        self.flows.append(run[0])
        page = self.node.machine.ask(steps.LoadSteps(*run))
        if isinstance(page, Refusal):
            return steps.PutSteps(*run)
        kind, value = pick("step", "step", "cancel_point"), bytes(pick(1, 1_500))
        result = steps.StepResult(pick(*STEPS), kind, value, pick("", "Error"), timer=pick(*STEPS))
        timer = steps.Timer(pick(*STEPS), *pick([0], [100], [3_000], [0, self.wall + 200]))
        new = {
            "results": pick([], [result]),
            "children": [self.child() for _ in range(pick(0, 0, 1, 3))],
            "timers": pick([], [timer]),
        }
        wait = steps.Wait(*run, pick(0, page.ended + 1), page.told + 1, note="it", **new)
        read = [one.number for one in page.steps if one.kind == "signal" and self.chance(0.5)]
        return pick(
            *[steps.PutSteps(*run, drops=[pick(*STEPS)], **new)] * 3,
            *[wait] * 3,
            wait._replace(cancelled=self.chance(0.5), pause_ms=100, until=timer.name),
            *[steps.Restart(*run, value, read)] * 2,
            commands.TaskResult(*run, False, None, "no", False),
        )

    def signal(self):
        pick = self.pick
        to = pick(self.recent_id(), self.running()[0], *self.flows[-6:])
        fields = to, pick("go", "stop"), pick(*"123456"), bytes(pick(0, 300))
        return pick(steps.Signal(*fields), steps.SendSignal(*self.running(), *fields))

    def write(self):
        pick, run = self.pick, self.running()
        self.sequences[run] += 1
        sequence = self.sequences[run] + self.chance(0.05)
        pieces = [bytes(pick(0, 5, 5, 9_000)) for _ in range(pick(0, 1, 4))]
        parts = [output.Part(pick("", *STEPS), pieces, self.chance(0.1)) for _ in range(pick(1, 2))]
        write = output.Write(*run, sequence, parts, pick([], pieces), pick(None, sequence), 9)
        return output.WriteOutput([write])

    def act(self):
        pick, task_id = self.pick, self.pick(*self.flows[-15:])
        action = pick("cancel", "redrive", "delete", "run_now", "purge")
        if self.chance(0.02):
            return actions.StopWorker(WORKERS[0])
        return pick(
            actions.ActOnIds(action, [task_id, self.recent_id()]),
            commands.CancelTask(task_id, self.chance(0.3)),
            steps.RedriveFrom(task_id, pick("", "", *STEPS[:2])),
            flow.NoteWait(self.recent_id(), [self.running()[1]], self.chance(0.8)),
        )

    def register(self, worker):
        return commands.RegisterWorker(worker, "worker", 8, self.pick(1_000, 3_600_000))

    def work(self):
        pick, worker = self.pick, self.pick(*WORKERS)
        return pick(
            *[self.register(worker)] * 4,
            *[commands.Heartbeat(worker, [token for _, token in self.runs[-10:]])] * 2,
            commands.ExtendLease(*pick(*self.runs[-5:], (bytes(16), 1)), 5_000),
            commands.DeregisterWorker(worker),
        )

    def repeat(self):
        return self.pick(*self.sent)


def main(target, entry_count, *seeds):
    assert Path(commands.__file__).parents[1] != Path(__file__).parents[2], "run it on a release"
    with Path(target).open("wb") as file:
        for seed in seeds:
            log = Log(int(seed))
            log.live(int(entry_count))
            msgpack.pack((log.steps, log.seen), file)


if __name__ == "__main__":
    main(*sys.argv[1:])

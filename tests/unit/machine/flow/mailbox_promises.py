"""The random lives of `slot_promises.py`, with signals that start their receivers.

The rules: such a signal reaches one unfinished task of its unique key, which has not closed it and
is not being cancelled. A repeat reaches no other. Its answer is open until it is given or the task
ends. `steps/test_random_steps.py` draws the moves of signals between tasks.
"""

from taskq.errors import Refusal
from taskq.messages import mailbox, steps
from tests.unit.machine.flow.slot_promises import SlotLife


class MailboxLife(SlotLife):
    def __init__(self, seed):
        super().__init__(seed)
        self.asks = {}  # by key, the receiver of each signal that has no outcome

    def deeds(self):
        others = [one for one in super().deeds() if one not in (self.restart, self.rewind)]
        return [*others, *[self.deliver] * 6, *[self.close, self.answer] * 3]

    def deliver(self):
        submit, key = self.draw(), self.name()
        others, command = self.of_key(submit), mailbox.Deliver("ask", key, start=submit.task)
        reply = self.twins.do(command)
        if isinstance(reply, Refusal):
            assert any(one.term("unique_for_ms") for one in self.submits), reply
            return
        assert self.twins.do(command) == reply._replace(known=True)
        if reply.task_id in others:
            assert not others[reply.task_id].is_cancelled
            assert all(one.name != "ask/(closed)" for one in self.page(reply.task_id).steps)
            self.seen.add("reached by a signal")
        else:
            submit.answer = reply.task_id, False
            self.submits.append(submit)
            self.made(submit, others)
            self.seen.add("started by a signal")
        self.story(reply.task_id).signals.add(f"ask/{key}")
        self.asks[key] = reply.task_id

    def close(self):
        if self.runs:
            run = self.runs[self.pick(*self.runs)]
            value = b"%d/ask" % self.page(run.task_id).last
            self.store(
                steps.PutSteps(*run[:2], [steps.StepResult("ask/(closed)", "(close)", value)])
            )
            self.seen.add("closed")

    def answer(self):
        for key, task_id in [one for one in self.asks.items() if one[1] in self.runs][:1]:
            (signal,) = (one for one in self.page(task_id).steps if one.name == f"ask/{key}")
            result = steps.StepResult(
                steps.answer_name("ask", signal.number), "answer", key.encode()
            )
            self.store(steps.PutSteps(*self.runs[task_id][:2], [result]))
            assert self.answer_to(key).value == key.encode()
            del self.asks[key]

    def answer_to(self, key):
        return self.twins.machine.ask(mailbox.ReadAnswer(self.asks[key], "ask", key))

    def settle(self):
        super().settle()
        for key, task_id in list(self.asks.items()):
            outcome = getattr(self.answer_to(key), "outcome", "failed")
            assert outcome == ("" if task_id in self.works else "failed")
            if outcome:
                del self.asks[key]

"""One query judges each task that was submitted by name by the function of its queue and name."""

import pytest

from taskq.limits import MARK_HEADER
from taskq.machine.reads.hiding import Hiding
from taskq.machine.store.task import Task

pytestmark = pytest.mark.pure  # Compiled code accepts no stand-in for the state.


class Catalogue:
    """Stands in for a state in which only `charge` in the queue `bank` hides its arguments."""

    def __init__(self):
        self.lookups = []

    def ask(self, hook_name, task):
        self.lookups.append((task.queue, task.name))
        return (task.queue, task.name) == ("bank", "charge")


def named_task(queue, name, given_options=""):
    task = Task(b"")
    task.queue = queue
    task.name = name
    task.headers = {MARK_HEADER: given_options}
    return task


def test_each_function_is_looked_up_once_and_judged_separately():
    functions = [("bank", "charge"), ("bank", "mail"), ("shop", "charge")]
    catalogue = Catalogue()
    hiding = Hiding(catalogue)

    are_hidden = [hiding.covers(named_task(*function)) for function in functions * 2]

    assert are_hidden == [True, False, False] * 2
    assert catalogue.lookups == functions


def test_a_task_that_has_declined_hiding_does_not_reveal_the_next_task():
    hiding = Hiding(Catalogue())

    assert not hiding.covers(named_task("bank", "charge", given_options="hide_args"))
    assert hiding.covers(named_task("bank", "charge"))

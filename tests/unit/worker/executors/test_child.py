"""How a pool process handles the messages of its parent."""

from concurrent.futures import Future
from unittest.mock import Mock

import pytest

from taskq.functions.context import state_of
from taskq.functions.function import Ended
from taskq.worker.executors import child
from taskq.worker.executors.pool import pipe


class CancelledAtTheLastMoment(Future):
    """Acts as if another thread called `cancel` just before the result is set."""

    def set_result(self, result):
        self.cancel()
        super().set_result(result)


@pytest.mark.parametrize("is_early", [True, False])
def test_an_extension_is_cancelled_while_its_answer_arrives(monkeypatch, is_early) -> None:
    monkeypatch.setattr(child, "Future", CancelledAtTheLastMoment)
    parent = Mock()
    process = child.PoolChild(Mock(), parent, Mock(), Mock(), Mock(), queues=[])
    extension = process._extend(token=7, lease_ms=500)
    _, number, *_ = parent.send.call_args.args[0]
    if is_early:
        extension.cancel()

    process._handle_command([pipe.EXTENDED, number, 500, "", ""])

    if is_early:
        assert extension.cancelled()
    else:
        assert extension.result(timeout=0) == 500


@pytest.mark.parametrize(("option", "keeps_result"), [(None, True), (True, True), (False, False)])
def test_a_task_keeps_its_result_unless_its_message_says_otherwise(option, keeps_result) -> None:
    parent = Mock()
    workload = Mock()
    run_function = workload.clean.new.return_value.run
    run_function.return_value = Ended(ok=True)
    process = child.PoolChild(workload, parent, Mock(), Mock(), Mock(), queues=[])
    token = 7
    retries_left = 3
    fields = [token, bytes(16), "mail", "send", 1, {}, b"{}", None, retries_left]

    process._run_one([*fields, option])

    _, context, _, _ = run_function.call_args.args
    assert context.retries_left == retries_left
    assert state_of(context).keeps_result is keeps_result
    assert parent.send.call_args.args[0][:2] == [pipe.ENDED, token]

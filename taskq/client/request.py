"""One request of a blocking caller: in its own thread if that succeeds, else on the loop."""

from __future__ import annotations

import time
from typing import Any

from taskq.client.calls.belief import Earlier, doubted, is_passing
from taskq.client.network.channel import Channel
from taskq.client.network.direct_socket import Miss
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import ConnectionFailed, OutcomeUnknown, Refusal, as_exception
from taskq.registry import MESSAGE_OF, Sort


def request(
    channel: Channel,
    command: Any,
    timeout: float | None = None,
    *,
    wait: float = 0.0,
    retry_full: bool = False,
) -> Any:
    """Blocks, and returns the reply to a command; see `Channel.send`. Not for the commands of a
    worker session: a node pushes to the connection on which they came."""
    seconds = (channel.timeout if timeout is None else timeout) + wait
    began, cluster_id = time.monotonic(), channel.cluster_id
    answer = channel.ask_directly(command, seconds)
    earlier: Earlier | None
    if type(answer) is Refusal:
        if not answer.unknown and not is_passing(answer, retry_full=retry_full):
            raise as_exception(doubted(answer, unknown=False, command=command))
        earlier = Earlier(began, cluster_id, answer.unknown)
    elif type(answer) is Miss:
        earlier = Earlier(began, cluster_id, unknown=True) if answer is Miss.LOST else None
    else:
        return answer

    async def send() -> Any:
        return await channel.send(command, seconds, retry_full=retry_full, earlier=earlier)

    try:
        return loop_thread().run(send(), StallTimeout(seconds))
    except ConnectionFailed as error:  # the client is closed, or its loop has stalled
        row = MESSAGE_OF[type(command)]
        if earlier is not None and earlier.unknown and row.sort is Sort.COMMAND:
            raise OutcomeUnknown(f"{row.name}: may have been carried out: {error}") from None
        raise

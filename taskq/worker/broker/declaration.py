"""Tells the cluster the schedules in the code of a worker's app. The worker runs tasks in any
case."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator

from taskq.errors import RETRYABLE, ErrorCode, RequestRefused, TaskqError
from taskq.messages.schedules import Declared, DeclareSchedules

_log = logging.getLogger("taskq.worker")

# Between two tries: the cluster may be away, or wait for its upgrade.
RETRY_SECS = 5.0
_PASSING = RETRYABLE | {ErrorCode.UNKNOWN_MESSAGE, ErrorCode.DEADLINE_EXCEEDED}


async def declare(
    send: Callable[[DeclareSchedules], Awaitable[Declared]], command: DeclareSchedules
) -> None:
    """Sends it until the cluster has answered, and logs what became of it. An app without
    schedules sends it too, because it may have had some, but is silent about refusals."""
    warned = False
    while True:
        try:
            for level, sentence in sentences(command, await send(command)):
                _log.log(level, "%s", sentence)
            return
        except TaskqError as error:
            code = error.code if isinstance(error, RequestRefused) else ErrorCode.UNAVAILABLE
            if code not in _PASSING or (
                code == ErrorCode.UNKNOWN_MESSAGE and not command.schedules
            ):
                loud = logging.ERROR if command.schedules else logging.DEBUG
                _log.log(loud, "The cluster refused the schedules of %s: %s", command.app, error)
                return
            if command.schedules and not warned:
                _log.warning(
                    "The cluster lacks the schedules; the worker goes on trying. %s", error
                )
                warned = True
        await asyncio.sleep(RETRY_SECS)


def sentences(command: DeclareSchedules, answer: Declared) -> Iterator[tuple[int, str]]:
    """What a declaration did, each sentence with its log level."""
    if answer.outdated:
        newer = "newer files" if answer.version == command.version else f"version {answer.version}"
        text = f"The cluster keeps the schedules of {command.app} from {newer}."
        yield logging.WARNING, f"{text} To go back to these: taskq schedules sync --force."
        return
    if names := [one.name for one in command.schedules if one.name not in answer.taken]:
        yield logging.INFO, f"Schedules: {', '.join(names)}."
    if answer.dropped:
        yield logging.INFO, f"Schedules that left the code, deleted: {', '.join(answer.dropped)}."
    for name in answer.taken:
        text = (
            f"The schedule {name} is left out: it belongs to another app, or was made at run time."
        )
        yield logging.ERROR, f"{text} Give this one a name=, or delete the other."

"""`restart`: a workflow starts anew, with other arguments and without its steps."""

from __future__ import annotations

from typing import Any, NoReturn

from taskq import sealed
from taskq.functions.encryption import place_of_payload
from taskq.messages.steps import Restart
from taskq.workflows.blocking import workflow_run
from taskq.workflows.errors import Suspended
from taskq.workflows.run import Run


def restart(*args: Any, **kwargs: Any) -> NoReturn:
    """Ends the run, and starts the workflow anew with these arguments and without steps. It keeps
    its id, its output, and the signals that it has not read. Children that have not ended go on.
    If the app encrypts, the workflow uses its first key from then on, except for a child that was
    submitted in clear.

    Raises TypeError if the function does not take the arguments. If they are larger than a payload
    may be, the task becomes a dead letter with all its steps.
    """
    run = workflow_run("restart")
    if run.is_halted:
        raise Suspended
    run.cancel.check_restart()
    try:
        payload = run.definition.payload(run.codec.plain, args, kwargs)
    except TypeError as error:
        raise run.final(error) from None
    context, read = run.context, run.steps.read_signals()
    raise run.halt(Restart(context._id, context.token, _sealed(run, payload), read))


def _sealed(run: Run, payload: bytes) -> bytes:
    """The payload with the app's first key. Workers go by a task's header, so a task that is not
    encrypted stays so unless the cluster will change that header. So does a child: its parent may
    have no key for the result."""
    encryption, headers, page = run.codec.encryption, run.context.headers, run.exchange.page
    if encryption is None:
        return payload
    if page and page.level >= sealed.RESTART_LEVEL and (run.codec.key or not page.parent):
        headers = sealed.with_key(headers, encryption.first.id)
    if not sealed.is_encrypted(headers):
        return payload
    return encryption.first.seal(payload, *place_of_payload(run.context.name, headers))

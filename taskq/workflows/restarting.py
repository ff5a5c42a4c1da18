"""`restart`: a workflow starts anew, with other arguments and without its steps."""

from __future__ import annotations

from typing import Any, NoReturn

from taskq.functions.encryption import place_of_payload
from taskq.messages.steps import Restart
from taskq.workflows.blocking import workflow_run
from taskq.workflows.errors import Suspended


def restart(*args: Any, **kwargs: Any) -> NoReturn:
    """Ends the run, and starts the workflow anew with these arguments and without steps. It keeps
    its id, and the signals that it has not read. Children that have not ended go on.

    Raises TypeError if the function does not take the arguments.
    """
    run = workflow_run("restart")
    if run.is_halted:
        raise Suspended
    run.cancel.check_restart()
    try:
        payload = run.definition.payload(run.codec.plain, args, kwargs)
    except TypeError as error:
        raise run.final(error) from None
    context, encryption = run.context, run.codec.encryption
    if run.codec.key is not None and encryption is not None:  # with the newest key
        payload = encryption.first.seal(payload, *place_of_payload(context.name, context.headers))
    raise run.halt(Restart(context._id, context.token, payload, run.steps.read_signals()))

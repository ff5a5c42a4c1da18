"""Carries out the web UI's actions that send a value: a signal, or the arguments of a call."""

from uuid import UUID

from cluster.gateway.http.problem import BadRequest, Problem
from cluster.gateway.page.acting import Action, Params, audited, require_role, text_of
from cluster.gateway.page.asking import Asker, command_of, id_of
from cluster.gateway.page.functions import EDITED_LENGTH_MAX, new_task, paced
from cluster.gateway.rest.functions import signal_check
from cluster.gateway.rest.json_text import is_short, read_json, write_json
from cluster.gateway.rest.repeats import id_of_key
from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.catalogue.function import read_function
from taskq.client.submission import task_in
from taskq.commands import (
    DescribeTask,
)
from taskq.errors import ErrorCode, NotFound
from taskq.messages.catalogue import GetFunction
from taskq.messages.flow import Enqueue
from taskq.messages.steps import Signal


async def signal(asker: Asker, params: Params) -> dict[str, object]:
    """Sends the signal `name` to `task`.

    `value` is JSON text, and is not written to the audit log.
    """
    audit_fields = {
        "task_id": text_of(params, "task"),
        "name": params.get("name"),
        "key": params.get("key"),
    }
    data = text_of(params, "value").encode() if "value" in params else b"null"
    if not is_short(data):
        raise Problem(400, ErrorCode.INVALID_REQUEST, "the value is too long: use `taskq signal`")
    try:
        value = write_json(read_json(data))
    except ValueError:
        text = 'the value must be JSON, such as "Ann" with its quotes, 17 or {"by": "Ann"}'
        raise Problem(400, ErrorCode.INVALID_REQUEST, text) from None
    command = command_of(Signal, audit_fields, value=value)
    try:
        # Validate the value against the type that the workflow has published for this signal.
        await paced(await signal_check(asker.act, command))
    except ValueError as error:
        raise BadRequest(f"the signal was not sent ({error})") from None
    except NotFound:
        pass  # `audited` below raises the same error, and also records it in the audit log
    reply = await audited(asker, command, audit_fields)
    return {"known": reply.known}


async def run_again(asker: Asker, params: Params) -> dict[str, object]:
    """Submits a new call of the function of `task`, with the arguments that the user edited.

    The parameters include the fields from `functions.again_form`. `key` is an idempotency key, so a
    repeated request submits no second task.
    """
    await require_role(asker, Enqueue)
    details = await asker.act(DescribeTask(id_of(text_of(params, "task")), EDITED_LENGTH_MAX))
    original = details.tasks[0]
    function = read_function(
        await asker.act(command_of(GetFunction, {"queue": original.queue, "name": original.name}))
    )
    # The form may also set the options that can depend on the arguments: unique, lane and tags.
    option_names = params.keys() & MADE_OF_ARGUMENTS
    form = {name: text_of(params, name) for name in ("kwargs", *option_names)}
    try:
        task = await paced(new_task(function, details, form))
    except ValueError as error:
        raise BadRequest(f"the arguments are not valid ({error})") from None
    new_id = id_of_key(original.queue, text_of(params, "key"))
    command = Enqueue([task._replace(id=new_id)], atomic=True)
    # If an existing task has the same unique key, `task_id` is that task's id and `joined` is true.
    task_id, joined = task_in(await audited(asker, command, {"again": params["task"]}))
    return {"id": str(UUID(bytes=task_id)), "joined": joined}


SENDING_ACTIONS: dict[str, Action] = {"signal": signal, "run_again": run_again}

"""Provides what all actions of the web UI share: their signature, and the audit log.

An action takes an `Asker`, which sends commands with the user's API key, and the JSON parameters of
the request. Actions send the same commands as the REST API, so the cluster decides what is allowed.

The node writes admin commands to the audit log, but not everyday commands such as a cancellation.
This module logs the everyday commands that come from the web UI.
"""

from collections.abc import Awaitable, Callable, Mapping
from hashlib import sha256
from typing import Any

import structlog

from cluster.gateway.http.problem import Problem, problem_from
from cluster.gateway.page.asking import Asker, command_of
from cluster.gateway.rest.repeats import id_of_key
from taskq.errors import ErrorCode, TaskqError
from taskq.messages.roles import may_send
from taskq.registry import MESSAGE_OF, Role

audit = structlog.get_logger("audit")

# The JSON parameters of a request.
Params = Mapping[str, Any]
Action = Callable[[Asker, Params], Awaitable[dict[str, object]]]


def command_action(shape: type) -> Action:
    """Returns an action that sends one command of the class `shape`.

    The action's parameters are the same as in the REST API. The command must only set a state, so
    that a repeat does no harm.
    """

    async def act(asker: Asker, params: Params) -> dict[str, object]:
        fields = {name: value for name, value in params.items() if name != "key"}
        await audited(asker, command_of(shape, fields), fields)
        return {}

    return act


async def audited(asker: Asker, command: Any, audit_fields: Params) -> Any:
    """Sends a command and returns its reply, making sure that it appears in the audit log."""
    command_info = MESSAGE_OF[type(command)]
    if command_info.role is Role.ADMIN:  # the node logs admin commands itself
        return await asker.act(command)
    key = asker.caller.key
    who = "anyone" if key is None else f"sha256:{sha256(key.encode()).hexdigest()[:8]}"
    fields = {**audit_fields, "client": asker.caller.address, "who": who}
    try:
        reply = await asker.act(command)
    except TaskqError as error:
        problem = problem_from(error)
        audit.info(command_info.name, **fields, outcome=problem.code, why=problem.detail)
        raise
    audit.info(command_info.name, **fields, outcome="done")
    return reply


async def require_role(asker: Asker, shape: type) -> None:
    """Raises Problem if the user may not send a command, before any query that prepares it."""
    role, _ = await asker.rights()  # the role is empty if authentication is off
    command_info = MESSAGE_OF[shape]
    if role and not may_send(role, command_info):
        text = f"this action needs the role {command_info.role.value}"
        raise Problem(403, ErrorCode.PERMISSION_DENIED, text)


def repeat_id(params: Params) -> bytes:
    """Returns the id by which the cluster recognizes a repeat of a confirmed action.

    It is derived from the parameter `key`, which a dialog keeps until it knows the outcome.
    """
    return id_of_key("/page", text_of(params, "key"))


def text_of(params: Params, name: str) -> str:
    """Returns the parameter `name`, or raises Problem if it is not a string."""
    value = params.get(name)
    if not isinstance(value, str):
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name} must be a string")
    return value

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
from taskq.errors import ErrorCode, TaskqError
from taskq.registry import MESSAGE_OF, Role

audit = structlog.get_logger("audit")

# The JSON parameters of a request.
Params = Mapping[str, Any]
Action = Callable[[Asker, Params], Awaitable[dict[str, object]]]


def command_action(shape: type) -> Action:
    """Returns an action that sends one command of the class `shape`.

    The action's parameters are the same as in the REST API.
    """

    async def act(asker: Asker, params: Params) -> dict[str, object]:
        await audited(asker, command_of(shape, params), params)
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


def text_of(params: Params, name: str) -> str:
    """Returns the parameter `name`, or raises Problem if it is not a string."""
    value = params.get(name)
    if not isinstance(value, str):
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name} must be a string")
    return value

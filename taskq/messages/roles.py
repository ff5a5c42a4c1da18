"""The roles of API keys, and the messages that each may send."""

from __future__ import annotations

from taskq.messages.mailbox import ReadAnswer
from taskq.registry import Message, Role, Sort

VIEWER = "viewer"
# Role of a key -> the roles whose messages it may send.
_CARRIES = {
    VIEWER: {Role.ANYONE},
    "producer": {Role.ANYONE, Role.PRODUCER},
    "worker": {Role.ANYONE, Role.WORKER},
    "admin": {Role.ANYONE, Role.PRODUCER, Role.WORKER, Role.ADMIN},
}
ROLES = tuple(_CARRIES)


def only_looks(message: Message) -> bool:
    """Whether a message is a question that changes nothing. Not a backup: only admins may read
    everything at once. Nor the answer to a signal, which is for its sender even if it is hidden."""
    is_question = message.role is Role.PRODUCER and message.sort in (Sort.READ, Sort.CLUSTER)
    return is_question and message.shape is not ReadAnswer


def may_send(role: str, message: Message) -> bool:
    """Whether a key with this role may send a message. An unknown role may send none."""
    if message.sort in (Sort.INTERNAL, Sort.PUSH):
        return False
    return message.role in _CARRIES.get(role, ()) or (role == VIEWER and only_looks(message))

"""Authenticates clients by their API keys.

A valid key yields a *grant*, which lists the messages that the client may send and the queues that
it may use. If authentication is off, every client is an admin. Keys are compared as hashes, in
constant time.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from hmac import compare_digest

from cluster.config.groups import ApiKey, Auth
from cluster.server.access.cursors import Cursors
from cluster.server.access.scope import LIMITED_CODES, Scope
from cluster.server.access.tenants import Tenants
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.messages.roles import ROLES, VIEWER, may_send
from taskq.registry import MESSAGES

EVERY_QUEUE = "*"


def codes_of(role: str) -> frozenset[int]:
    """Returns the codes of the messages that a role may send."""
    return frozenset(code for code, row in MESSAGES.items() if may_send(role, row))


@dataclass(frozen=True, slots=True, eq=False)
class Grant:
    """The permissions of an authenticated client."""

    codes: frozenset[int]  # the codes of the messages that the client may send
    scope: Scope | None = None  # the queues that the client may use; None means all queues
    key: ApiKey | None = None  # None if the client needed no key

    @property
    def who(self) -> str:
        """The label of the key, for logs."""
        return "anyone" if self.key is None else self.key.label

    @property
    def rights(self) -> tuple[str, str]:
        """The key's role and queue pattern. Both are empty if the client needed no key."""
        return ("", "") if self.key is None else (self.key.role, self.key.queues)


# For its own requests, the node's gateway has the rights of a producer and a worker on all queues.
GATEWAY = Grant(codes_of("producer") | codes_of("worker"))


class Access:
    """Holds the valid API keys, and checks the key that a client sends in its Hello request.

    A grant is valid until the session ends or the keys are replaced. `local_keys` are known only to
    this node, and stay valid when `keys` are replaced. If the node `is_protected`, it refuses
    clients outside loopback.
    """

    def __init__(
        self,
        *,
        enabled: bool,
        keys: Sequence[ApiKey] = (),
        local_keys: Sequence[ApiKey] = (),
        is_protected: bool = False,
    ) -> None:
        self.is_protected = is_protected
        self._enabled = enabled
        self._local_keys = tuple(local_keys)
        self._keys = (*local_keys, *keys)
        self.cursors = Cursors(key.hash for key in keys)
        self.tenants = Tenants(_patterns_of(keys))
        self._codes = {role: codes_of(role) for role in ROLES}

    @classmethod
    def of(cls, auth: Auth, relay_key: str | None = None, *, is_protected: bool = False) -> Access:
        """Creates an `Access` from the configuration.

        `relay_key` is an extra producer key. `taskq up` gives it to the relay that submits tasks
        from a database's outbox table.
        """
        local_keys = []
        if relay_key:
            local_keys.append(ApiKey(hash=_hash_of(relay_key), role="producer", name="up-relay"))
        return cls(
            enabled=auth.enabled,
            keys=auth.api_keys,
            local_keys=local_keys,
            is_protected=is_protected,
        )

    def admit(self, key: str | None) -> Grant | Refusal:
        """Returns the grant for an API key, or an UNAUTHENTICATED refusal."""
        if not self._enabled:
            return Grant(self._codes["admin"])
        if key is None:
            return refuse(
                ErrorCode.UNAUTHENTICATED, "this node requires an API key, and none was sent"
            )
        digest = _hash_of(key)
        found = None
        # Compare all keys even after a match, so that the response time reveals nothing.
        for known in self._keys:
            if compare_digest(known.hash, digest):
                found = known
        if found is None:
            text = "the API key is not known to this node, or was revoked"
            return refuse(ErrorCode.UNAUTHENTICATED, text)
        codes = self._codes[found.role]
        if found.queues == EVERY_QUEUE:
            return Grant(codes, None, found)
        # A key that is limited to some queues may send only the messages in `LIMITED_CODES`.
        return Grant(codes & LIMITED_CODES, Scope(found.queues, self.tenants), found)

    def replace(self, keys: Sequence[ApiKey]) -> None:
        """Replaces the valid keys. The caller must then check sessions with `is_still_valid`."""
        self._keys = (*self._local_keys, *keys)
        self.cursors.renew(key.hash for key in keys)
        self.tenants.renew(_patterns_of(keys))

    def is_still_valid(self, grant: Grant) -> bool:
        """Returns whether a grant is still valid under the current keys."""
        key = grant.key
        return key is None or any(key.grants_as(known) for known in self._keys)


def _hash_of(key: str) -> str:
    return f"sha256:{sha256(key.encode()).hexdigest()}"


def _patterns_of(keys: Sequence[ApiKey]) -> set[str]:
    """Returns the queue patterns of the keys that are limited to some queues.

    `Tenants` uses them to decide who may use a named rate or concurrency limit. Viewers' keys are
    left out, because a viewer never uses such a limit.
    """
    return {key.queues for key in keys if key.role != VIEWER} - {EVERY_QUEUE}

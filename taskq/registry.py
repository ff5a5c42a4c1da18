"""The registry of all protocol messages.

A message is a `NamedTuple` class, called its *shape*. The decorator `message` registers the class,
and `route` exposes it in the REST API. The codec, request dispatch, access control, metric names
and reference pages are all derived from this registry.

Only a message's handler is declared elsewhere. CONTRIBUTING.md explains how to add a message.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Any, NamedTuple

from taskq.explain import explain
from taskq.fields import Kind, compile_check, compile_make, counts_of, file_of, kinds_of
from taskq.levels import LEVEL_FIRST

# An estimate of a command's work, measured in tasks. It is a constant, or a function that takes the
# command. Records inside that command, such as the tasks of a batch, may still be plain lists.
Weight = int | Callable[[Any], int]

# The highest code is reserved for use once all other codes are taken. A frame of this type will
# carry the real message number in its payload. See "The extension code" in
# docs/generate/templates/protocol/README.md.in.
EXTENSION_CODE = 0x7E


class Sort(Enum):
    """The category of a message, which determines how it is handled."""

    SESSION = "session"  # Concerns the connection. The connected node answers it.
    COMMAND = "command"  # Changes the state. It is replicated, and the state machine answers it.
    READ = "read"  # Queries the leader's state.
    CLUSTER = "cluster"  # Concerns the nodes themselves, rather than the replicated state.
    INTERNAL = "internal"  # The leader adds it to the log. Clients cannot send it.
    PUSH = "push"  # A node sends it to a client without a request.


class Role(Enum):
    """The role that an API key needs in order to send a message."""

    ANYONE = "anyone"
    PRODUCER = "producer"
    WORKER = "worker"
    ADMIN = "admin"


class By(Enum):
    """The rule that authorizes a message if the API key is restricted to certain queues.

    `cluster/server/access/scope.py` applies the rule. For a batch, QUEUE and TASK check each item.
    """

    QUEUE = "queue"  # The key must cover the field `queue`. None selects all of the key's queues.
    QUEUES = "queues"  # The key must cover every name in the field `queues`.
    TASK = "task_id"  # The key must cover the queue of the task `task_id`.
    # Always allowed, because keys for different queues have separate namespaces of worker ids.
    WORKER = "worker_id"
    ANSWER = "answer"  # Always allowed. The handler omits other queues from the reply.
    FEATURE = "feature"  # The message has its own check, which is listed in `Feature.scope_rules`.
    DENY = "deny"  # Never allowed. The message needs a key for all queues.


class Way(Enum):
    """How the REST gateway translates between an HTTP request and a command."""

    PLAIN = "plain"  # The request's parameters map directly to the command's fields.
    SUBMIT = "submit"  # Accepts either one task or a list of tasks.
    CLAIM = "claim"  # Claims tasks, also for a worker that has not registered.
    LEASE = "lease"  # The path parameter `claim` contains the task id and the lease token.
    WRITE = "write"  # Appends texts to a task's output. The path identifies the task as in LEASE.
    STREAM = "stream"  # Polls repeatedly, and responds with server-sent events.
    SIGNAL = "signal"  # Sends a signal to a workflow. With `wait`, it also fetches the answer.
    # Fetches a workflow's answer to a signal. The HTTP status is 202 while the answer is pending,
    # and 409 if none will come.
    ANSWER = "answer"
    ONE_OF_MANY = "one of many"  # Sends a batch that contains only the task in the path.
    ONE_KEY = "one key"  # Reads one key of a map. Responds with 404 if the key is missing.


class Route(NamedTuple):
    """A REST endpoint and the command that it sends. `route` explains the fields."""

    method: str
    pattern: str
    command: type
    summary: str
    way: Way
    given: Mapping[str, Any]

    @property
    def path(self) -> str:
        """The path as clients see it, with `{key}` in place of `{key:any}`."""
        return self.pattern.replace(":any}", "}")

    @property
    def in_query(self) -> bool:
        """Whether the fields come from the query, and not from the body."""
        return self.method in ("GET", "DELETE")


@dataclass(frozen=True)
class Message:
    """The registry's entry for one message type. The decorator `message` explains the fields."""

    code: int
    shape: type
    sort: Sort
    role: Role
    reply: type | None
    member: type | None = None
    scope: By | None = None
    listing: bool = False
    weight: Weight = 0

    # The validation functions are generated lazily. Generating them for all messages would take a
    # tenth of the command line's start-up time.

    @cached_property
    def check(self) -> Callable[[Any], bool]:
        """A function that tests whether a list of fields is valid."""
        return compile_check(self.shape)

    @cached_property
    def make(self) -> Callable[..., Any]:
        """A function that takes the fields, and returns the command or None if any is invalid."""
        return compile_make(self.shape)

    @cached_property
    def _counts(self) -> range:
        """The valid lengths of a list of fields."""
        count_min, count_max = counts_of(self.shape)
        return range(count_min, count_max + 1)

    @cached_property
    def may_wait(self) -> bool:
        """Whether the request can wait on the node for its answer (long polling)."""
        return hasattr(self.shape, "wait_ms")

    @property
    def name(self) -> str:
        return self.shape.__name__

    @property
    def kinds(self) -> dict[str, Kind]:
        return kinds_of(self.shape)

    def parse(self, fields: Any) -> Any:
        """Validates a list of fields, and returns the command. Nested records remain lists.

        Raises ValueError, which names the first invalid field.
        """
        if type(fields) is list and len(fields) in self._counts:
            command = self.make(*fields)
            if command is not None:
                return command
        raise ValueError(explain(self.shape, fields))


MESSAGES: dict[int, Message] = {}  # by code
MESSAGE_OF: dict[type, Message] = {}  # by class
ROUTES: list[Route] = []
# The feature level of each message that needs more than the first level. See `since` in `message`.
LATER: dict[type, int] = {}

# The original number of fields of each request that has gained fields since its release. Older
# nodes refuse the new fields, so the codec omits them if they have their default values.
GROWN: dict[type, int] = {}


def message[Shape: type](
    code: int,
    sort: Sort,
    *,
    role: Role = Role.ANYONE,
    reply: type | None = None,
    member: type | None = None,
    scope: By | None = None,
    listing: bool = False,
    since: int = LEVEL_FIRST,
    field_count: int | None = None,
    weight: Weight = 0,
) -> Callable[[Shape], Shape]:
    """Returns a class decorator that registers a `NamedTuple` as a message.

    - `code`: identifies the message on the wire and in the log, from 1 to 125. Never reuse a code.
    - `sort`: the category of the message.
    - `role`: the role that the sender's API key needs.
    - `reply`: the class of the reply, whose type on the wire is `code | 0x80`. INTERNAL and PUSH
      messages have no reply.
    - `member`: the class of each successful answer, if the reply is a `BatchReply`.
    - `scope`: the rule for API keys that are restricted to certain queues.
    - `listing`: marks a query that reads many records. A node answers only one such query per
      iteration of its event loop.
    - `since`: the feature level that the cluster must have reached (see `levels.py`). Set it for a
      new command that enters the log. Also set it for a new query that can contain a long list,
      because an older node would close the connection on receiving that list.
    - `field_count`: the number of fields at the message's release, if fields were added later.
    - `weight`: the maximum number of tasks, workflow steps or keys that the command acts on. Every
      command needs a weight, because the total weight of a log entry is limited.
    """

    def register(shape: Shape) -> Shape:
        assert 0 < code < EXTENSION_CODE, (
            f"{shape.__name__} in {file_of(shape)} needs a code from 1 to {EXTENSION_CODE - 1}"
        )
        assert code not in MESSAGES, (
            f"{MESSAGES[code].name} in {file_of(MESSAGES[code].shape)} and {shape.__name__} in"
            f" {file_of(shape)} have the same code. `make site` lists the codes"
        )
        assert weight or sort not in (Sort.COMMAND, Sort.INTERNAL), (
            f"{shape.__name__} in {file_of(shape)} needs a weight: the most tasks, steps or keys"
            ' that it acts on, such as weight=1 or weight=count_of("tasks")'
        )
        entry = Message(code, shape, sort, role, reply, member, scope, listing, weight)
        MESSAGES[code] = entry
        MESSAGE_OF[shape] = entry
        if since > LEVEL_FIRST:
            LATER[shape] = since
        if field_count is not None:
            GROWN[shape] = field_count
        return shape

    return register


def count_of(*field_names: str) -> Weight:
    """Returns a weight function that counts the items in these list fields, and is at least 1."""
    return lambda command: sum([len(getattr(command, name)) for name in field_names]) or 1


def weigh(command: Any) -> int:
    """Returns the weight of a command, as declared with `message`."""
    weight = MESSAGE_OF[type(command)].weight
    return weight if isinstance(weight, int) else weight(command)


def route[Shape: type](
    request: str, summary: str, way: Way = Way.PLAIN, /, **given: Any
) -> Callable[[Shape], Shape]:
    """Returns a class decorator that exposes a message as a REST endpoint.

    - `request`: the method and the path pattern, such as "POST /v1/queues/{queue}/pause". Each path
      parameter is the JSON name of a field. A parameter written as `{key:any}` may contain slashes.
    - `summary`: a short description for the API reference.
    - `way`: how the gateway translates the request.
    - `given`: fixed values for some fields. The remaining fields come from the query or the body.
    """

    def register(shape: Shape) -> Shape:
        method, _, pattern = request.partition(" ")
        ROUTES.append(Route(method, pattern, shape, summary, way, given))
        return shape

    return register

"""Defines the messages of the catalogue, the cluster's list of available task functions.

Workers publish the functions of their app, including options and argument types. A *release* is one
deployed version of the app's code. The handlers are in `taskq/machine/catalogue`.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

from typing import Annotated, NamedTuple

from taskq.commands import ListLimit, MaybeQueue, Stale
from taskq.fields import Bytes, Content, ListOf, Maybe, Position, Record, Text
from taskq.limits import BATCH_COUNT_MAX, KIB, MIB, TASK_NAME_SIZE_MAX
from taskq.messages.schedules import (
    MODULE_NAME_SIZE_MAX,
    Age,
    AppName,
    AppVersion,
    Declarer,
    Fingerprint,
    Force,
    Imported,
    Unloaded,
    Written,
)
from taskq.registry import By, Role, Sort, message, route
from taskq.results import Count, Done, Flag, QueueName

# The maximum bytes of one definition. Parsing this much blocks a gateway for a few milliseconds.
DEFINITION_SIZE_MAX = 64 * KIB
# The maximum bytes of the whole catalogue. Its records never expire.
CATALOGUE_SIZE_MAX = 64 * MIB
# An API key can be limited to the queues that match a pattern. All keys with the same pattern may
# together publish this many bytes. The same limit applies to a single command.
SHARE_SIZE_MAX = 4 * MIB

FunctionName = Annotated[str, Text(TASK_NAME_SIZE_MAX, 1), "name of the function's tasks"]
After = Annotated[bytes | None, Maybe(Position(2 * KIB)), "where the next page begins; nil: none"]


class Function(NamedTuple):
    """A task or workflow of an app."""

    queue: QueueName
    name: FunctionName
    module: Annotated[str, Text(MODULE_NAME_SIZE_MAX), "the module that defines it"] = ""
    definition: Annotated[
        bytes, Content(DEFINITION_SIZE_MAX), "its options and JSON Schemas, as a JSON object"
    ] = b""


Functions = Annotated[list[Function], ListOf(Record(Function), BATCH_COUNT_MAX), "the functions"]


class FunctionPage(NamedTuple):
    """A page of functions."""

    functions: Functions
    after: After


class Published(NamedTuple):
    """The result of publishing an app's functions."""

    wanted: Annotated[Flag, "true: send the command again, including its functions"] = False
    outdated: Annotated[Flag, "true: the cluster keeps the functions of a later deploy"] = False
    repeat: Annotated[Flag, "true: resend it; it applies once the later deploy's workers stop"] = (
        False
    )
    changed: Annotated[Count, "functions that were added, changed or removed"] = 0


@message(
    0x6C,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Published,
    since=4,
    scope=By.WORKER,
    # The cost in the worst case: `BATCH_COUNT_MAX` functions are added, and as many are removed.
    weight=lambda command: 2 * BATCH_COUNT_MAX if command.functions else 1,
)
class PublishFunctions(NamedTuple):
    """Publishes the functions that one process found in one release of an app's code.

    The cluster chooses between releases as it does for `DeclareRelease`. If the API key is limited
    to certain queues, the functions of other queues are ignored.

    `digest` is a hash of what is published. If `functions` is empty, the command only asks whether
    the cluster already knows this hash.
    """

    app: AppName
    digest: Annotated[bytes, Bytes(32), "hash of the release, its functions and its modules"]
    functions: Functions = []
    version: AppVersion = ""
    written_wall_ms: Written = 0
    force: Force = False
    fingerprint: Fingerprint = b""
    imported: Imported = []
    unloaded: Unloaded = []
    worker_id: Declarer = bytes(16)
    age_ms: Age = 0
    tenant: Annotated[str, Text(1_000), "set by the node: the queue pattern of the API key"] = ""
    again: Annotated[Flag, "true: only ask whether this release should become current again"] = (
        False
    )

    @property
    def queues(self) -> list[str]:
        """The queue of each function."""
        return [Function(*fields).queue for fields in self.functions]

    @property
    def modules(self) -> list[str]:
        """The module of each function."""
        return [Function(*fields).module for fields in self.functions]


def digest_only(command: PublishFunctions) -> PublishFunctions:
    """Returns the short form of the command, which a worker sends first.

    Usually the cluster already has the same functions, and the full command is not needed.
    """
    return command._replace(functions=[], imported=[], unloaded=[])


@route("GET /v1/functions", "List the functions that workers have published")
@message(0x6D, Sort.READ, role=Role.PRODUCER, reply=FunctionPage, scope=By.QUEUE, listing=True)
class ListFunctions(NamedTuple):
    """Lists the published functions, ordered by queue and name."""

    queue: MaybeQueue = None
    after: After = None
    limit: ListLimit = 100
    names_only: Annotated[Flag, "true: leave out modules and definitions"] = False
    stale: Stale = False


@route("GET /v1/queues/{queue}/functions/{name:any}", "Show a function's options and types")
@message(0x6E, Sort.READ, role=Role.PRODUCER, reply=Function, scope=By.QUEUE)
class GetFunction(NamedTuple):
    """Returns the published function that would run a task with this queue and name.

    It may be published for another queue, if its app serves this one too.
    """

    queue: QueueName
    name: FunctionName
    stale: Stale = False


@route("DELETE /v1/queues/{queue}/functions/{name:any}", "Remove a function of a retired app")
@message(
    0x6F,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=Done,
    since=4,
    scope=By.QUEUE,
    weight=BATCH_COUNT_MAX,
)
class DeleteFunction(NamedTuple):
    """Removes a function from the catalogue, without affecting its tasks.

    The function is published again when a worker that defines it starts.
    """

    queue: QueueName
    name: FunctionName

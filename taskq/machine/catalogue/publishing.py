"""Handles the commands that publish task functions in the catalogue, and delete them.

During a deploy, old and new workers publish different functions. `schedules/programs.py` decides
which release wins. It groups all releases of one app into a *program*. Unrelated apps can have the
same name, so the catalogue uses these rules to find a worker's program:

- API keys with the same pattern of queues form a *tenant*. Each tenant has separate programs,
  so that one tenant cannot hold up the deploys of another.
- Workers with the same code but different queues, such as staging and production, belong to
  different programs.
- Workers with the same queues but different function names belong to one program, because a module
  may have been renamed.

Several apps may publish the same function, and are then its *holders*. The latest publication
provides the definition. A function is removed once it has no holders.

A release's *standing* says whether it is newer or older than the program's current release.

A worker first sends only a *digest*, which is a hash of its functions. It sends the functions
themselves only if the answer has `wanted` set.
"""

from hashlib import sha256

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import BATCH_COUNT_MAX
from taskq.machine.catalogue.memory import (
    DEFINITION,
    HOLDERS,
    PUBLISHER,
    Catalogue,
    Changes,
    full_name,
)
from taskq.machine.live.state import State
from taskq.machine.records.record import pack, unpack
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.programs import (
    TAKING_OVER,
    Owner,
    Process,
    Program,
    Standing,
    mark,
    merged,
    release_id,
)
from taskq.machine.schedules.roster import Roster
from taskq.messages.catalogue import DeleteFunction, Function, Published, PublishFunctions
from taskq.results import Done

# The number of holders that are remembered for a function. The latest are kept.
HOLDER_COUNT_MAX = 8
# The number of digests that are remembered for an app. Each kind of worker has its own digest.
DIGEST_COUNT_MAX = 32
# Unrelated apps often use these queues, so sharing them does not make two apps the same program.
_COMMON_QUEUES = {"default"}


class _Publisher:
    """The stored programs and digests for one app name within one tenant."""

    def __init__(self, state: State, key: bytes, tenant: str = "") -> None:
        self.key = key
        self.tenant = tenant
        self.programs: list[Program] = []
        # Maps each known digest to the name of one function that was published with it. `_confirm`
        # uses that name to find the digest's program.
        self.digests: dict[bytes, str] = {}
        record = state.view.get(key)
        if record:
            self.tenant, programs, revision, digests = unpack(record)
            self.programs = [Program.decode(fields) for fields in programs]
            # Any change to the catalogue invalidates the stored digests.
            if revision == state.memory(Catalogue).revision:
                self.digests = dict(digests)

    def record(self, revision: int) -> bytes | None:
        """Returns the record to store, or None if no program has any functions left."""
        # `program.owners` maps each function's name to the module and release that define it.
        programs = [program.encode() for program in self.programs if program.owners]
        if not programs:
            return None
        digests = list(self.digests.items())[-DIGEST_COUNT_MAX:]
        return pack(self.tenant, programs, revision, digests)

    def choose(self, names: list[str], releases: list[bytes], *, force: bool) -> Program:
        """Returns the program that is publishing the functions `names`, creating it if necessary.

        The result is made by merging all stored programs that match one of these rules:

        1. The program has function names similar to `names`, or has one of the `releases`.
        2. The program uses exactly the same queues as the functions, including a queue outside
           `_COMMON_QUEUES`. This rule applies only if no program matches rule 1.
        3. `force` is set, and the program shares at least one queue with the functions.
        """
        marks = list(map(mark, names))  # Programs store short hashes of the names.
        queues = set(map(_queue_of, names))
        similar = [
            program.resembles(marks) or any(program.release(release) for release in releases)
            for program in self.programs
        ]
        may_match_by_queues = not any(similar) and bool(queues - _COMMON_QUEUES)
        matching: list[Program] = []
        others: list[Program] = []
        for program, is_similar in zip(self.programs, similar, strict=True):
            program_queues = set(map(_queue_of, program.owners))
            if force:
                queues_match = bool(queues & program_queues)
            else:
                queues_match = may_match_by_queues and queues == program_queues
            if is_similar or queues_match:
                matching.append(program)
            else:
                others.append(program)
        chosen = merged(matching)
        self.programs = [*others, chosen]
        return chosen


def publish_functions(state: State, command: PublishFunctions) -> Published | Refusal:
    """Stores a worker's functions and removes obsolete ones, unless its release is outdated.

    Refuses with `WRONG_STATE` if the catalogue is full.
    """
    key = PUBLISHER + sha256(pack(command.tenant, command.app)).digest()[:16]
    publisher = _Publisher(state, key, command.tenant)
    catalogue = state.memory(Catalogue)
    roster = state.memory(Schedules).rosters.load(command.app)
    if command.again:
        # A running worker asks whether its release should become current again, for example because
        # the workers of a newer release have stopped.
        release = release_id(command)
        programs = [program for program in publisher.programs if program.release(release)]
        standings = (program.standing(state, command, roster) for program in programs)
        return Published(wanted=any(standing in TAKING_OVER for standing in standings))
    if not command.functions:
        return _confirm(state, publisher, command, roster)
    published = (Function(*fields) for fields in command.functions)
    functions = {full_name(function.queue, function.name): function for function in published}
    # `taskq up` and `taskq dev` restart their workers with a new release when the code changes.
    # All those releases belong to one app, even if their functions differ. The list is empty for a
    # worker that was started in another way.
    replaced_releases = roster.replaced_releases(command.worker_id)
    program = publisher.choose(list(functions), replaced_releases, force=command.force)
    standing = program.standing(state, command, roster)
    dropped = _dropped(program, command, functions, replaced_releases)
    changes = _changes_to_store(catalogue, publisher, functions)
    answer = Published()
    revision = catalogue.revision
    # OLD and EARLIER are the two standings of an outdated release.
    if standing not in (Standing.OLD, Standing.EARLIER):
        release = release_id(command)
        for name, function in functions.items():
            program.owners[name] = Owner(function.module, release)
        program.add_marks(list(map(mark, functions)))
        for name in dropped:
            del program.owners[name]
            changes |= _changes_to_withdraw(state, publisher, name)
        definition_keys = [changed for changed in changes if changed.startswith(DEFINITION)]
        answer = Published(changed=len(definition_keys))
        if changes:
            revision += 1
        if changes or standing is not Standing.CURRENT:
            # The known digests may no longer match the catalogue's contents.
            publisher.digests = {}
        first_function_name = next(iter(functions))
        publisher.digests[command.digest] = first_function_name
    elif changes or dropped:  # The release is outdated, and its functions differ.
        # An EARLIER release applies again once the newer workers stop, so its worker should retry.
        answer = Published(outdated=True, repeat=standing is Standing.EARLIER)
        changes = {}
    program.note(state, command, standing)  # Records the release and its worker.
    changes[key] = publisher.record(revision)
    refusal = catalogue.write(changes, revision)
    return refusal or answer


def _confirm(
    state: State, publisher: _Publisher, command: PublishFunctions, roster: Roster
) -> Published | Refusal:
    """Answers a command that has only a digest.

    If the digest is known and its release is current, this records the worker. Otherwise, it asks
    the worker for its functions.
    """
    name = publisher.digests.get(command.digest)
    catalogue = state.memory(Catalogue)
    for program in publisher.programs:
        if name in program.owners and program.standing(state, command, roster) is Standing.CURRENT:
            program.note(state, command, Standing.CURRENT)
            record = publisher.record(catalogue.revision)
            refusal = catalogue.write({publisher.key: record}, catalogue.revision)
            return refusal or Published()
    return Published(wanted=True)


def _dropped(
    program: Program,
    command: PublishFunctions,
    functions: dict[str, Function],
    replaced_releases: list[bytes],
) -> list[str]:
    """Returns the names of the program's functions that this release has removed from the code.

    The worker may have loaded only a part of the app. The functions of the other parts are kept.
    """
    process = Process(command)
    release = release_id(command)

    def is_removed(name: str) -> bool:
        owner = program.owners[name]
        if owner.release == release:
            return False  # The same release has published the function before.
        if process.is_unloaded(owner.module):
            return False  # The module may still exist, although this worker has not imported it.
        if owner.release in replaced_releases:
            return True
        # An app may be split into services that each load different modules. `is_part` is true if
        # this worker seems to be a different service from the one that published the function. In
        # that case, the function is kept.
        return not process.is_part(owner.module, _queue_of(name), program.release(owner.release))

    missing = sorted(program.owners.keys() - functions)
    removed = [name for name in missing if command.force or is_removed(name)]
    return removed[:BATCH_COUNT_MAX]  # This bounds the work of one command.


def _changes_to_store(
    catalogue: Catalogue, publisher: _Publisher, functions: dict[str, Function]
) -> Changes:
    """Returns the changes that store these functions, with the publisher as a holder of each."""
    changes: Changes = {}
    for name, function in functions.items():
        fields = [function.module, function.definition]
        if catalogue.fields(DEFINITION, name) != fields:
            changes[DEFINITION + name.encode()] = pack(publisher.tenant, *fields)
        holders = catalogue.fields(HOLDERS, name)
        if publisher.key not in holders:
            holders = [*holders, publisher.key][-HOLDER_COUNT_MAX:]
            changes[HOLDERS + name.encode()] = pack(publisher.tenant, *holders)
    return changes


def _changes_to_withdraw(state: State, publisher: _Publisher, name: str) -> Changes:
    """Returns the changes that remove the publisher from a function's holders.

    There are no changes if another program of the same publisher still has the function.
    """
    record = state.view.get(HOLDERS + name.encode())
    if record is None or any(name in program.owners for program in publisher.programs):
        return {}
    tenant, *holders = unpack(record)
    others = [holder for holder in holders if holder != publisher.key]
    if not others:
        return _changes_to_delete(name)
    return {HOLDERS + name.encode(): pack(tenant, *others)}


def _changes_to_delete(name: str) -> Changes:
    return {DEFINITION + name.encode(): None, HOLDERS + name.encode(): None}


def programs_of(state: State, publisher_key: bytes) -> list[Program]:
    """Returns the programs of one of a function's holders."""
    return _Publisher(state, publisher_key).programs


def _queue_of(name: str) -> str:
    """Returns the queue in a function's full name, which has the form "<queue> <name>"."""
    return name.partition(" ")[0]


def delete_function(state: State, command: DeleteFunction) -> Done | Refusal:
    """Deletes a function. May refuse with `NOT_FOUND`.

    An app's release history is deleted together with its last function.
    """
    name = full_name(command.queue, command.name)
    catalogue = state.memory(Catalogue)
    holders = catalogue.fields(HOLDERS, name)
    if not holders:
        return not_found(command.queue, command.name)
    changes = _changes_to_delete(name)
    for key in holders:
        publisher = _Publisher(state, key)
        for program in publisher.programs:
            program.owners.pop(name, None)
        # The write below increases the catalogue's revision. This record keeps the old revision,
        # so its digests will count as outdated.
        changes[key] = publisher.record(catalogue.revision)
    refusal = catalogue.write(changes, catalogue.revision + 1)
    return refusal or Done()


def not_found(queue: str, name: str) -> Refusal:
    """Returns the refusal for a function that is not in the catalogue."""
    return refuse(ErrorCode.NOT_FOUND, f"no worker has published {name} for the queue {queue}")

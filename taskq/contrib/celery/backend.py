"""The Celery result backend for `taskq://` and `taskqs://` URLs.

All results are stored in one map, which is a key-value table in the cluster. Each key has a version
that rises when the key changes. `AsyncResult.get()` sends a query that the server holds until the
result changes.

A chord runs a group of tasks, and then a callback. The group is called the header, its tasks are
the members, and the callback is the body. Each chord counts its finished members in its own map.

A parameter named `seconds` is the timeout of each request to the cluster.
"""

import logging
import math
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from celery import exceptions, states
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.result import GroupResult, ResultSet, allow_join_result, result_from_tuple
from celery.utils import functional
from kombu.exceptions import EncodeError
from kombu.utils.encoding import bytes_to_str, str_to_bytes

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.calls.moment import duration_ms
from taskq.client.features.maps import Map
from taskq.client.identifier import new_task_id
from taskq.client.runtime.real_sleep import real_sleep
from taskq.contrib.celery.envelope import sent_once
from taskq.contrib.celery.internals import is_service
from taskq.contrib.celery.location import (
    OUTAGES,
    Location,
    locate,
    masked,
    outlast_outage,
    request_timeout,
    shortest,
    wait_for,
)
from taskq.errors import ErrorCode, InvalidRequest
from taskq.limits import DURATION_MS_MAX
from taskq.messages.maps import KEY_COUNT_MAX, FoundKeys, GetKeys, KeyChanged, Pair, SetKey
from taskq.primitives.tracebacks import hides_variables

if TYPE_CHECKING:
    from celery import Celery
    from celery.app.task import Context
    from celery.app.utils import Settings
    from celery.canvas import Signature
    from celery.result import AsyncResult

# The minimum TTL of a chord's keys, even if results expire sooner. The keys are deleted when the
# chord ends. A member may become a dead letter after a week of attempts, and can then be redriven
# for the default of `persistence.dead_letter_retention_days`.
CHORD_SECONDS_MIN = (7 + 30) * 86_400
# Limits on how long the server holds a query for results. Between two queries, Celery checks
# whether a parent task has failed.
_WAIT_SECONDS_MIN = 0.1
_WAIT_SECONDS_MAX = 20.0
# If the cluster does not answer, `AsyncResult.get` may exceed its timeout by this much.
_GRACE_SECONDS = 2.0

_log = logging.getLogger("taskq.celery")

# Celery's record of a task's state, with keys such as "status" and "result".
Meta = dict[str, Any]

# Values that were fetched in bulk. `Backend.get` looks here before it queries the cluster.
_read_ahead: ContextVar[dict[bytes | str, bytes | None] | None] = ContextVar(
    "read_ahead", default=None
)

# In a chord's map, the prefix of the keys of finished members.
_PART = "part "
# The length in bytes of a chord's seed, a random value from which message ids are derived.
_SEED_SIZE = 16
# The shortest interval between two sweeps. A sweep reads all the keys that a caller waits for.
SWEEP_SECONDS = 1.0
# If sweeps are slow, the interval grows to this many times the duration of the last sweep.
_SWEEP_FACTOR = 10


class Backend(KeyValueStoreBackend):
    """Stores task results and tracks chords.

    Celery selects this class by the URL scheme of the setting `result_backend`.
    """

    supports_autoexpire = True
    supports_native_join = True
    supports_result_compression = True
    supports_failure_expires = True
    # Tells `members.py` that it is safe to report the end of a chord member twice.
    counts_members_once = True

    @hides_variables
    def __init__(self, app: Celery | None = None, url: str | None = None, **kwargs: Any) -> None:
        super().__init__(app=app, url=url or "taskq://", **kwargs)
        try:
            self._location = locate(self.url)
            self._timeout, self._send_timeout = _timeouts(self.app.conf)
        except ValueError as error:
            raise exceptions.ImproperlyConfigured(f"result_backend: {error}") from None
        self._results = Map(self._location.map("results"))
        # Maps the most recently written result key to that key's version. The same task's next
        # state, such as SUCCESS after STARTED, can then be stored without a read.
        self._last_written: dict[str, int] = {}

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(
            args, {**(kwargs or {}), "url": self.url, "expires": self.expires}
        )

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else masked(self.url)

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, OUTAGES)

    def mark_as_failure(self, task_id: str, exc: BaseException, *args: Any, **options: Any) -> None:
        """Stores a task's failure.

        A storage error is normally raised, so that Celery does not acknowledge a message whose
        failure was not stored.

        If the task raised `Reject`, a storage error is only logged. Raising it would keep Celery
        from rejecting the message, and the worker would then hold the message until it exits.
        """
        try:
            super().mark_as_failure(task_id, exc, *args, **options)
        except (*OUTAGES, exceptions.BackendError) as error:
            if not isinstance(exc, exceptions.Reject):
                raise
            _log.error("The failure of task %s could not be stored: %s", task_id, error)

    def _seconds(self) -> float:
        """Returns the timeout of a request.

        Workers and Celery beat (`is_service`) ignore the configured timeout, because no user is
        waiting for them.
        """
        return request_timeout() if is_service() else request_timeout(self._timeout)

    def _send_seconds(self) -> float:
        """Returns the timeout of a request that is made during `delay()`."""
        return request_timeout() if is_service() else request_timeout(self._send_timeout)

    # --- keys ------------------------------------------------------------------------------------

    def get(self, key: bytes | str) -> bytes | None:
        prefetched = _read_ahead.get()
        if prefetched and key in prefetched:
            return prefetched.pop(key)
        pair = self._pair(bytes_to_str(key))
        return None if pair is None else pair.value

    def _pair(self, key: str) -> Pair | None:
        """Returns a key's value and version, or None if the key does not exist."""
        found: FoundKeys = self._location.call(GetKeys(self._results.name, [key]), self._seconds())
        return found.pairs[0] if found.pairs else None

    def mget(self, keys: Iterable[bytes | str]) -> list[bytes | None]:
        names = [bytes_to_str(key) for key in keys]
        values = self._results.get_many(names, timeout=self._seconds())
        return [values.get(name) for name in names]

    def set(self, key: bytes | str, value: bytes | str) -> None:
        self._store(key, value, self._ttl(), self._seconds())

    def delete(self, key: bytes | str) -> None:
        self._results.delete(bytes_to_str(key), timeout=self._seconds())

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: str | None = None,
        request: Context | None = None,
        **_: object,
    ) -> Any:
        """Stores a task's state, unless a success is already stored.

        The write is conditional on the key's version, so even a concurrent run of the same task
        cannot overwrite a success.
        """
        meta = self._get_result_meta(result, state, traceback, request)
        value = self.encode({**meta, "task_id": bytes_to_str(task_id)})
        key = bytes_to_str(self.get_key_for_task(task_id))
        ttl = self._ttl("result_failure_expires" if state == states.FAILURE else None)
        version = self._last_written.get(key, 0)  # Version 0 requires that the key does not exist.

        def store() -> KeyChanged:
            return self._store(key, value, ttl, self._seconds(), version)

        while True:
            reply = outlast_outage(store)
            if reply.changed:
                break
            # The key has another version. Read it, and retry with that version.
            stored = outlast_outage(partial(self._pair, key))
            if stored is not None and self.decode(stored.value)["status"] == states.SUCCESS:
                return result
            version = 0 if stored is None else stored.version
        self._last_written = {} if state == states.SUCCESS else {key: reply.version}
        return result

    def _store(
        self,
        key: bytes | str,
        value: bytes | str,
        ttl: float | None,
        seconds: float,
        version: int | None = None,
    ) -> KeyChanged:
        """Sets a key. If `version` is given, the key must have that version (0 for a new key)."""
        command = SetKey(
            map=self._results.name,
            key=bytes_to_str(key),
            value=str_to_bytes(value),
            ttl_ms=None if ttl is None else duration_ms(ttl, "result_expires"),
            if_version=version,
            evictable=ttl is not None,
            change_id=new_task_id(),
        )
        with _too_large_fails_task():
            reply: KeyChanged = self._location.call(command, seconds, retry_full=True)
        return reply

    def _ttl(self, setting: str | None = None) -> float | None:
        """Returns a TTL in seconds, or None if keys do not expire.

        The TTL comes from the Celery setting named `setting`, and defaults to `result_expires`.
        """
        configured = self.app.conf.get(setting) if setting else None
        expires = self.expires if configured is None else self.prepare_expires(configured)
        seconds = float(expires or 0)
        return min(seconds, DURATION_MS_MAX / 1000) if seconds > 0 else None

    # --- waiting ---------------------------------------------------------------------------------

    def wait_for_pending(
        self,
        result: AsyncResult,
        callback: Callable[..., object] | None = None,
        propagate: bool = True,
        **options: Any,
    ) -> Any:
        self._ensure_not_eager()
        check_parents = partial(self._check_parents, result, options.pop("on_interval", None))
        for _, meta in self.get_many([result.id], on_interval=check_parents, **options):
            result._maybe_set_cache(meta)
            if meta["status"] != states.SUCCESS:
                # If this is a chord's body, its parents are the members. Raise a failed member's
                # own exception instead of a ChordError, as Celery's Redis backend does.
                check_parents()
        return result.maybe_throw(propagate=propagate, callback=callback)

    def _check_parents(self, result: AsyncResult, on_interval: Callable[[], object] | None) -> None:
        """Calls `on_interval`, in which Celery checks whether a parent task has failed.

        Celery reads the parents one at a time, and a chord may have thousands of them. This method
        therefore fetches them in bulk first.
        """
        if on_interval is None:
            return
        keys = [self.get_key_for_task(parent.id) for parent in _uncached_results(result._parents())]
        token = _read_ahead.set(dict(zip(keys, self.mget(keys), strict=True)))
        try:
            on_interval()
        finally:
            _read_ahead.reset(token)

    def iter_native(self, result: ResultSet, **options: Any) -> Iterator[tuple[str, Any]]:
        self._ensure_not_eager()
        waiting = {}
        for member in result.results:
            if isinstance(member, ResultSet):
                yield member.id, member.results
            elif member._cache:
                yield member.id, member._cache
            else:
                waiting[member.id] = member
        for task_id, meta in self.get_many(waiting, **options):
            waiting[task_id]._maybe_set_cache(meta)
            yield task_id, meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Collection[str] = states.READY_STATES,  # noqa: N803  # Celery's name
    ) -> Iterator[tuple[str, Meta]]:
        """Yields the id and the final state of each task as the task ends.

        `on_message` is also called with intermediate states, such as STARTED.
        """
        ids = {bytes_to_str(self.get_key_for_task(task_id)): task_id for task_id in task_ids}
        watch = _KeyWatch(self._location, self._results.name, ids)
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        wait_max = min(max(interval or 0, _WAIT_SECONDS_MIN), _WAIT_SECONDS_MAX)
        iteration = 0
        while watch.keys:
            iteration += 1
            remaining = max(0.0, deadline - time.monotonic())
            is_last_iteration = iteration == max_iterations
            wait = 0 if is_last_iteration else min(remaining, wait_max)
            if not max_iterations:
                # Each query is sent again when its wait ends. If thousands of queries are open,
                # `wait_seconds` lengthens the wait and adds jitter, to limit that traffic.
                jitter_seed = next(iter(watch.keys)).encode()
                wait = self._location.client.channel.wait_seconds(wait, jitter_seed)
                wait = min(wait, remaining, _WAIT_SECONDS_MAX)
            try:
                pairs = watch.changes(wait, min(self._seconds(), remaining + _GRACE_SECONDS))
            except OUTAGES as error:
                # Retry during an outage only if the caller's timeout limits the retries.
                if timeout is None:
                    raise
                if time.monotonic() >= deadline:
                    raise exceptions.TimeoutError(f"The operation timed out: {error}") from error
                real_sleep(_WAIT_SECONDS_MIN)
                continue
            for pair in pairs:
                meta = self.decode_result(pair.value)
                if on_message is not None:
                    on_message(meta)
                if meta["status"] in READY_STATES:
                    del watch.keys[pair.key]
                    yield ids[pair.key], meta
            if not watch.keys or is_last_iteration:
                return
            if on_interval is not None:
                on_interval()
            if not remaining:  # The deadline had already passed before the last query.
                raise exceptions.TimeoutError("The operation timed out.")

    # --- chords ----------------------------------------------------------------------------------

    def apply_chord(self, header_result_args: Any, body: Signature, **_: object) -> None:
        """Stores the structure of a chord's header if the header contains nested groups.

        A header that is a generator is skipped, because inspecting it would run the generator.
        """
        group_id, members = header_result_args[:2]
        is_lazy = isinstance(members, functional._regen)
        if not is_lazy and any(isinstance(member, GroupResult) for member in members):
            header = self.app.GroupResult(*header_result_args)
            value = self.encode({"result": header.as_tuple()})
            self._store(
                self.get_key_for_chord(group_id), value, self._chord_ttl(), self._send_seconds()
            )

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        wait_for(self._chord(group_id, self._send_seconds()).set_size(chord_size))

    def add_to_chord(self, chord_id: str, result: AsyncResult) -> None:
        wait_for(self._chord(chord_id, self._seconds()).add_member())

    def on_chord_part_return(
        self, request: Context, state: str, result: object, **_: object
    ) -> None:
        """Records that a chord member has ended, and sends the body after the last member."""
        if not request.group or not request.id:
            return
        chord = self._chord(request.group, self._seconds())
        part = str_to_bytes(self.encode([request.id, state, self.encode_result(result, state)]))
        end_member = partial(chord.end_member, request.group_index, request.id, part)
        with _too_large_fails_task():
            all_ended = outlast_outage(lambda: wait_for(end_member()))
        if all_ended is None:
            return
        body = maybe_signature(request.chord, app=self.app)
        structure_key = self.get_key_for_chord(request.group)
        structure = outlast_outage(partial(self.get, structure_key))
        try:
            values = self._body_arguments(all_ended.parts, structure)
            with sent_once(all_ended.seed):  # Prevents a duplicate body if this member runs again.
                body.delay(values)
        except Exception as error:  # noqa: BLE001  # it becomes the result of the chord
            _log.exception("Chord %r raised: %r", request.group, error)
            if not isinstance(error, exceptions.ChordError):
                error = exceptions.ChordError(f"Callback error: {error!r}")
            self.chord_error_from_stack(body, error)
        wait_for(chord.forget())
        if structure is not None:
            self.delete(structure_key)

    def _body_arguments(self, parts: list[bytes], structure: bytes | None) -> list[Any]:
        """Returns the list of results that is passed to a chord's body.

        `parts` are the members' encoded outcomes. `structure` is the nesting of the header,
        if `apply_chord` stored it. Raises `ChordError` if a member has failed.
        """
        values = []
        for task_id, state, value in map(self.decode, parts):
            if state in states.PROPAGATE_STATES:
                cause = self.exception_to_python(value)
                raise exceptions.ChordError(f"Dependency {task_id} raised {cause!r}") from cause
            values.append((task_id, value))
        if structure is None:
            return [value for _, value in values]
        by_id = dict(values)

        def value_of(member: AsyncResult | ResultSet) -> Any:
            if isinstance(member, ResultSet):
                return [value_of(inner) for inner in member.results]
            if member.id in by_id:
                return by_id[member.id]
            return member.get(timeout=self.app.conf.result_chord_join_timeout)

        with allow_join_result():
            header = result_from_tuple(self.decode(structure)["result"], self.app)
            return list(value_of(header))

    def _chord(self, group_id: str, seconds: float) -> _Chord:
        return _Chord(self._location, str(group_id), self._chord_ttl(), seconds)

    def _chord_ttl(self) -> float | None:
        ttl = self._ttl("result_chord_expires")
        return None if ttl is None else max(ttl, CHORD_SECONDS_MIN)


def _timeouts(conf: Settings) -> tuple[float, float]:
    """Returns the general request timeout, and the timeout of requests made during `delay()`.

    During `delay()`, the backend waits no longer than Celery would wait for the broker, including
    retries. Raises `ValueError` for an invalid setting.
    """
    options = conf.result_backend_transport_options or {}
    backend_timeouts = (
        shortest(options, "socket_timeout", "socket_connect_timeout"),
        shortest(options.get("retry_policy") or {}, "timeout"),
        shortest(conf, "redis_socket_timeout", "redis_socket_connect_timeout"),
    )
    seconds = min([TIMEOUT_SECONDS, *filter(None, backend_timeouts)])
    broker = conf.broker_transport_options or {}
    broker_timeouts = (
        shortest(conf, "broker_connection_timeout"),
        shortest(broker, "socket_timeout", "socket_connect_timeout"),
    )
    # `max_retries` can be set in the retry policy or in the broker's transport options. The
    # transport options take precedence here. None means that there is no limit.
    policy = {**(conf.task_publish_retry_policy or {}), **broker}
    retries = policy.get("max_retries") if conf.task_publish_retry else 0
    attempts = math.inf if retries is None else 1 + retries
    attempt_seconds = min(filter(None, broker_timeouts), default=seconds)
    return seconds, min(seconds, attempts * attempt_seconds)


def _uncached_results(results: Iterable[AsyncResult | ResultSet]) -> Iterator[AsyncResult]:
    """Yields the results whose final state is not cached yet, including those inside groups."""
    for result in results:
        if isinstance(result, ResultSet):
            yield from _uncached_results(result.results)
        elif not result._cache:
            yield result


@contextmanager
def _too_large_fails_task() -> Iterator[None]:
    """Raises `EncodeError` if the cluster rejects a result as too large.

    Celery stores that error as the task's failure, so the caller learns the reason.
    """
    try:
        yield
    except InvalidRequest as error:
        if error.code != ErrorCode.PAYLOAD_TOO_LARGE:
            raise
        raise EncodeError(f"the result is too large: {error.message}") from error


class _AllEnded(NamedTuple):
    """The data that is needed to send a chord's body once all members have ended."""

    parts: list[bytes]  # the members' encoded outcomes, in the order of the header
    seed: bytes  # the ids of the body's messages are derived from this value


class _Chord:
    """Counts the finished members of one chord in a map with these keys:

        size                a random seed, followed by the number of members
        added               the number of members that were added later with `add_to_chord`
        part <index> <id>   the state and result of a finished member
        closer              the key of the member that sends the body

    A member that runs twice writes the same key, so it counts once. The member that sends the body
    is called the closer. If its worker dies, the closer runs again and resends the body. The ids of
    the body's messages are derived from the seed, so the cluster discards the duplicates.

    `ttl` is the lifetime of each key in seconds.
    """

    def __init__(self, location: Location, group: str, ttl: float | None, seconds: float) -> None:
        self._client = location.client
        self._map = location.map(f"chord.{group}")
        self._ttl = ttl
        self._seconds = seconds

    async def set_size(self, size: int) -> None:
        """Stores the number of members. Celery provides it before sending the last member."""
        known = await self._map.get("size", timeout=self._seconds)
        seed = new_task_id() if known is None else known[:_SEED_SIZE]
        await self._set("size", seed + b"%d" % size)

    async def add_member(self) -> None:
        """Increases the number of members by one."""
        await self._map.add("added", ttl=self._ttl, timeout=self._seconds)

    async def end_member(self, index: int | None, task_id: str, part: bytes) -> _AllEnded | None:
        """Records a member's outcome.

        Returns the outcomes of all members if this member must send the body, and otherwise None.
        """
        # The map sorts keys as text. Padding the index with zeros keeps the header's order.
        position = "last" if index is None else format(index, "010")
        member = f"{_PART}{position} {task_id}"
        await self._set(member, part, if_version=0)  # Writes only if the key does not exist.
        query = GetKeys(self._map.name, ["size", "added", "closer"])
        found = await self._client.send(query, self._seconds)
        metadata = {pair.key: pair.value for pair in found.pairs}
        if "size" not in metadata:
            return None  # Celery has not sent the last member yet.
        size = int(metadata["size"][_SEED_SIZE:]) + int(metadata.get("added", 0))
        # `key_count` counts all keys of the map. Apart from the metadata, each is an ended member.
        ended_count = found.key_count - len(metadata)
        if ended_count < size:
            return None
        # Several members may get here at once. Only the first write to the key succeeds.
        await self._set("closer", member.encode(), if_version=0)
        values = {pair.key: pair.value async for pair in self._map.pairs(timeout=self._seconds)}
        parts = [value for key, value in values.items() if key.startswith(_PART)]
        if values.get("closer") != member.encode():
            return None
        if len(parts) < size:
            # Another member has already sent the body and cleared the map, which is why the write
            # to "closer" succeeded. Remove that stray key.
            await self._map.delete("closer", timeout=self._seconds)
            return None
        return _AllEnded(parts, metadata["size"][:_SEED_SIZE])

    async def forget(self) -> None:
        """Deletes the chord's keys after the body was sent or the chord has failed."""
        await self._map.clear(timeout=self._seconds)

    async def _set(self, key: str, value: bytes, if_version: int | None = None) -> None:
        await self._map.set(
            key, value, ttl=self._ttl, if_version=if_version, timeout=self._seconds, retry_full=True
        )


class _KeyWatch:
    """Waits for changes to many keys of a map.

    A query can wait for at most `KEY_COUNT_MAX` keys, so only the first keys are watched
    continuously. An occasional sweep reads all keys. Without sweeps, a failed task near the end of
    a large group would go unnoticed until the tasks before it had finished.

    The attribute `keys` maps each key to the version up to which its changes have been seen. The
    caller deletes the keys that it no longer waits for.
    """

    def __init__(self, location: Location, name: str, keys: Iterable[str]) -> None:
        self.keys = dict.fromkeys(keys, 0)
        self._location = location
        self._name = name
        self._sweep_at = 0.0

    def changes(self, wait: float, seconds: float) -> list[Pair]:
        """Returns the entries that changed since the last call.

        Waits up to `wait` seconds for a change. If `wait` is 0, all keys are read. The request
        timeout `seconds` is added to the wait.
        """
        began = time.monotonic()
        is_sweep_due = len(self.keys) > KEY_COUNT_MAX and began >= self._sweep_at
        is_sweep = not wait or is_sweep_due
        keys = list(self.keys if is_sweep else islice(self.keys, KEY_COUNT_MAX))
        changed: list[Pair] = []
        seen_versions: dict[str, int] = {}
        while len(seen_versions) < len(keys):
            start = len(seen_versions)
            batch = keys[start : start + KEY_COUNT_MAX]
            # A sweep never waits for a change. Outside a sweep, only the first request waits.
            is_later_request = start > 0
            if is_sweep or is_later_request:
                wait = 0
            # A query takes one version for all keys, so its reply may repeat changes already seen.
            newer_than = min(self.keys[key] for key in batch)
            query = GetKeys(self._name, batch, newer_than, int(wait * 1000))
            found = self._location.call(query, seconds, wait=wait)
            changed += (pair for pair in found.pairs if pair.version > self.keys[pair.key])
            # The reply may cover only the first `looked_at` keys of the batch.
            seen_versions.update(dict.fromkeys(batch[: found.looked_at], found.version))
        # Update the versions last. If a request fails, the next call finds the same changes again.
        self.keys.update(seen_versions)
        if is_sweep:
            self._sweep_at = began + max(SWEEP_SECONDS, _SWEEP_FACTOR * (time.monotonic() - began))
        return changed

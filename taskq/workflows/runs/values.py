"""How the values of steps, signals and children become bytes, and come back.

    value --Schema.write--> bytes --StepCodec.result--> StepResult, encrypted if the task is
    value <--Schema.read--- bytes <--StepCodec.read---- Step

A `Schema` converts by type. `StepCodec` is the only part of a run that encrypts or decrypts, so all
other parts handle clear values and opaque bytes alike.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from hashlib import sha256
from types import FunctionType, MethodType
from typing import Any, NamedTuple
from zlib import crc32

from taskq.client.submission import TaskSpec
from taskq.functions.context import TaskContext
from taskq.functions.encryption import (
    FIXED_NONCE,
    DecryptionError,
    Encrypted,
    Key,
    decrypted,
    lacked_key,
    lacks,
    opened,
    place_of_payload,
    resealed,
)
from taskq.messages import sealed
from taskq.messages.steps import SEPARATOR, Step, StepPage, StepResult
from taskq.typed.annotations import Shapes
from taskq.typed.codec import Codec
from taskq.typed.difference import differences
from taskq.typed.misfits import unmarked
from taskq.typed.shape import Mismatch, Shape, is_secret, kind_of, whole
from taskq.typed.signature import Types
from taskq.typed.untyped import UNTYPED
from taskq.workflows.runs.history import CHILD, SIGNAL, TIMER


class _Unset(Enum):
    """Stands for an argument that was left out, where None is a value."""

    UNSET = "left out"


UNSET: Any = _Unset.UNSET
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_MARKED = sealed.MARK[0]
_SCHEMAS_MAX = 10_000
# Each with what it was made of. That keeps the ids in the keys from going to other objects.
_schemas: dict[tuple[Any, ...], tuple[Schema, Any]] = {}


class Schema(NamedTuple):
    """A codec and a type. Without a codec, values are bytes."""

    codec: Codec | None
    shape: Shape = UNTYPED
    # For a child's result or an answer, the keys of its app. `read` takes it decrypted.
    encryption: Encrypted | None = None

    def write(self, value: Any, *, is_exact: bool = True) -> bytes:
        """Raises Mismatch; if `is_exact` also for a value that would lose its type because it has
        no annotation."""
        assert self.codec is not None, "only children return bytes as they are"
        data = whole("", self.shape.write, value)
        if flaw := self.codec.flaw(data, ""):
            place, _, problem = flaw.partition(" ")
            raise Mismatch(problem, place)
        packed = self.codec.encode(data)
        if is_exact and type(value) not in _SCALARS:
            copy = self.shape.read(self.codec.decode(packed))
            if self.shape is UNTYPED:
                if type(copy) is not type(value):
                    raise Mismatch(f"is {kind_of(value)}, but would come back as {kind_of(copy)}")
                if found := next(differences(value, copy), None):
                    raise found.error()
        return packed

    def read(self, packed: bytes | None, name: Any, scalars: dict[Any, Any]) -> Any:
        """A new copy of the value. `scalars` keeps what need not be decoded again, by `name`.
        Raises Mismatch, or what the codec or the value's class raises."""
        data: Any = scalars.get(name, UNSET)
        if data is UNSET:
            if self.codec is None:
                return packed
            data = self.codec.decode_result(packed) if packed else None
            if type(data) in _SCALARS:
                scalars[name] = data
            else:
                data = unmarked(self.shape, data)
        return self.shape.read(data)


class StepCodec(NamedTuple):
    """Writes and reads the values of one task's steps, and encrypts them if the task is."""

    # That of the task's payload.
    plain: Codec
    # The keys of the app, and the key of the payload; None if the task is not encrypted.
    encryption: Encrypted | None
    key: Key | None
    task_id: bytes

    def result(self, name: str, kind: str, packed: bytes) -> StepResult:
        """The step `name` with a value that a schema has written."""
        if self.key is not None:
            packed = self.key.seal(packed, sealed.STEP, self.task_id, name.encode())
        return StepResult(name, kind, packed)

    def digest(self, arguments: bytes) -> int:
        """The checksum of a step's arguments, which is never 0. That of an encrypted task depends
        on its key, so it reveals nothing."""
        if self.key is not None:
            arguments = self.key.seal(arguments, sealed.STEP, self.task_id, nonce=FIXED_NONCE)
        return crc32(arguments) or 1

    def read(self, stored: Step, schema: Schema, scalars: dict[int, Any]) -> Any:
        """A new copy of a step's value. Raises DecryptionError, and what `Schema.read` raises."""
        packed = stored.value
        if self.encryption or schema.encryption or (packed and packed[0] == _MARKED):
            packed = self._opened(stored, schema)
        return schema.read(packed, stored.number, scalars)

    def _opened(self, stored: Step, schema: Schema) -> bytes | None:
        value, name = stored.value, stored.name
        if stored.kind == CHILD:
            place = sealed.RESULT, stored.child_id or b""
            return None if value is None else opened(schema.encryption, value, *place)
        if stored.kind == SIGNAL:
            return opened_signal(self.encryption, value or b"", self.task_id, name)
        if stored.kind == TIMER:  # that of an ask, under the name of the receiver's step
            return opened_answer(schema.encryption, value, stored.child_id or b"", name)
        if self.key is None:
            return value
        return opened_step(self.encryption, value or b"", self.task_id, name)

    def lack_of_key(self, stored: Step, schema: Schema) -> str:
        """If the app lacks the key of a value, the words that say so after its name; else ""."""
        encryption = schema.encryption if stored.kind in (CHILD, TIMER) else self.encryption
        key_id = lacked_key(encryption, stored.value)
        return key_id and lacks(encryption, key_id)

    def repeatable(
        self, spec: TaskSpec[Any], name: str, schema_of: Callable[[TaskSpec[Any]], Schema]
    ) -> TaskSpec[Any]:
        """Gives the encrypted child `name` the same payload in each run, also after a rotation: the
        cluster redrives a dead child only if a run asks for the same bytes again."""
        if not (spec.headers and sealed.is_encrypted(spec.headers)):
            return spec
        nonce = sha256(self.task_id + name.encode()).digest()[: sealed.NONCE_SIZE]
        key_id = "" if self.key is None else self.key.id
        return resealed(schema_of(spec).encryption, spec, nonce, key_id)

    def for_restart(self, payload: bytes, context: TaskContext, page: StepPage | None) -> bytes:
        """The payload of a restart, with the app's first key. Workers go by a task's header, so a
        task that is not encrypted stays so unless the cluster will change that header. So does a
        child: its parent may have no key for the result."""
        encryption, headers = self.encryption, context.headers
        if encryption is None:
            return payload
        if page and page.level >= sealed.RESTART_LEVEL and (self.key or not page.parent):
            headers = sealed.with_key(headers, encryption.first.id)
        if not sealed.is_encrypted(headers):
            return payload
        return encryption.first.seal(payload, *place_of_payload(context.name, headers))


def opened_step(encryption: Encrypted | None, data: bytes, task_id: bytes, name: str) -> bytes:
    """The clear value of the encrypted step `name`. Raises DecryptionError."""
    return decrypted(encryption, data, sealed.STEP, task_id, name.encode())


def opened_answer(
    encryption: Encrypted | None, data: bytes | None, task_id: bytes, step: str
) -> bytes:
    """The clear answer in a step of another task. Raises DecryptionError."""
    return opened(encryption, data or b"", sealed.STEP, task_id, step.encode())


def opened_signal(encryption: Encrypted | None, data: bytes, task_id: bytes, name: str) -> bytes:
    """The clear value of the stored signal `name`. Raises DecryptionError."""
    place = sealed.SIGNAL, name.partition(SEPARATOR)[0].encode()
    with suppress(DecryptionError):
        return opened(encryption, data, *place, task_id)
    return opened(encryption, data, *place, b"")  # its sender did not know the receiver


def problem_of(error: Exception) -> str:
    """Why a value cannot be written or read, to follow the words "the value"."""
    if isinstance(error, Mismatch):
        return str(error)
    return f" is invalid: {type(error).__name__ if is_secret.get() else error}"


def schema_of_type(codec: Codec, annotation: Any) -> Schema:
    """The schema for values of a type."""
    # `list[int]` is a new object each time. Unions in another order are equal, but read otherwise.
    key = codec.name, id(annotation) if isinstance(annotation, type) else repr(annotation)
    found = _schemas.get(key)
    if found is not None and found[1] == annotation:
        return found[0]
    shape = Shapes(codec.key_types).of(type(None) if annotation is None else annotation)
    return _keep(key, Schema(codec, shape), annotation)


def schema_of_result(codec: Codec, function: Any) -> Schema:
    """The schema for what a function returns."""
    if type(function) is not FunctionType or hasattr(function, "__wrapped__"):
        return _schema_of_callable(codec, function)
    # Lambdas and inner functions are new in each run, but their code is not.
    code = function.__code__
    try:
        annotation = function.__annotations__.get("return")
    except NameError:  # since Python 3.14, a name that only type checkers import
        annotation = None
    key = codec.name, id(code)
    if (found := _schemas.get(key)) is not None and found[1][1] == annotation:
        return found[0]
    shape = Types(function).shape(codec.key_types).result
    return _keep(key, Schema(codec, shape), (code, annotation))


def schema_of_task(codec: Codec, types: Types) -> Schema:
    """The schema for the result of a task, whose plain annotations are not enforced."""
    shape = types.shape(codec.key_types).result
    return Schema(codec, shape if shape.converts else UNTYPED)


def _schema_of_callable(codec: Codec, function: Any) -> Schema:
    if isinstance(function, type):
        return schema_of_type(codec, function)
    if isinstance(function, MethodType):
        return schema_of_result(codec, function.__func__)
    if isinstance(function, functools.partial):
        return schema_of_result(codec, function.func)
    if hasattr(function, "__wrapped__"):
        return schema_of_result(codec, function.__wrapped__)
    call = type(function).__call__
    return schema_of_result(codec, call) if type(call) is FunctionType else Schema(codec)


def _keep(key: tuple[Any, ...], schema: Schema, named: Any) -> Schema:
    if len(_schemas) >= _SCHEMAS_MAX:
        _schemas.clear()
    _schemas[key] = schema, named
    return schema

"""How the values of steps, signals and children become bytes, and come back."""

from __future__ import annotations

import functools
from contextlib import suppress
from enum import Enum
from types import FunctionType, MethodType
from typing import Any, NamedTuple

from taskq import sealed
from taskq.functions.encryption import (
    DecryptionError,
    Encrypted,
    Key,
    decrypted,
    lacked_key,
    lacks,
    opened,
)
from taskq.messages.steps import SEPARATOR, Step, StepResult
from taskq.typed.annotations import Shapes
from taskq.typed.codec import Codec
from taskq.typed.difference import MASK, differences
from taskq.typed.misfits import Anything, marked, takes, unmarked
from taskq.typed.shape import Changed, Mismatch, Shape, is_secret, kind_of, whole
from taskq.typed.signature import Types
from taskq.typed.untyped import UNTYPED
from taskq.workflows.history import CHILD, SIGNAL


class _Unset(Enum):
    """Stands for an argument that was left out, where None is a value."""

    UNSET = "left out"


UNSET: Any = _Unset.UNSET
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_MARKED = sealed.MARK[0]
_FORMS_MAX = 10_000
# Each with what it was made of. That keeps the ids in the keys from going to other objects.
_forms: dict[tuple[Any, ...], tuple[Form, Any]] = {}


class Form(NamedTuple):
    """A codec and a type. Without a codec, values are bytes."""

    codec: Codec | None
    shape: Shape = UNTYPED
    # For the result of a child, the keys of its app. `read` takes it decrypted.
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

    def write_misfit(self, value: Any) -> bytes | None:
        """The bytes of a value that does not fit the type; None if it has none. They are refused
        until the annotation is corrected, and they keep the work from being repeated."""
        assert self.codec is not None, "only children return bytes as they are"
        with suppress(Mismatch, TypeError, ValueError):
            data = whole("", Anything(self.codec.key_types).write, value)
            if self.shape.converts:
                data = marked(self.shape, value, data, is_exact=True)
            elif MASK in repr(data):  # no annotation would bring the secret back
                return None
            else:  # a plain annotation may take the data, although it does not name the value
                data = [self.shape.title if takes(self.shape, data) else "", data]
            if not self.codec.flaw(data, ""):
                return self.codec.encode(data)
        return None

    def is_correction(self, title: str, data: Any) -> bool:
        """Whether the type reads what `write_misfit` has written for a plain one."""
        return (self.shape.converts or self.shape.title != title) and takes(self.shape, data)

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
        """The step `name` with a value that a form has written."""
        if self.key is not None:
            packed = self.key.seal(packed, sealed.STEP, self.task_id, name.encode())
        return StepResult(name, kind, packed)

    def read(self, stored: Step, form: Form, scalars: dict[int, Any]) -> Any:
        """A new copy of a step's value. Raises DecryptionError, and what `Form.read` raises."""
        packed = stored.value
        if self.encryption or form.encryption or (packed and packed[0] == _MARKED):
            packed = self._opened(stored, form)
        return form.read(packed, stored.number, scalars)

    def _opened(self, stored: Step, form: Form) -> bytes | None:
        value, name = stored.value, stored.name
        if stored.kind == CHILD:
            place = sealed.RESULT, stored.child_id or b""
            return None if value is None else opened(form.encryption, value, *place)
        if stored.kind == SIGNAL:
            return opened_signal(self.encryption, value or b"", self.task_id, name)
        if self.key is None:
            return value
        return decrypted(self.encryption, value or b"", sealed.STEP, self.task_id, name.encode())

    def lack_of_key(self, stored: Step, form: Form) -> str:
        """If the app lacks the key of a value, the words that say so after its name; else ""."""
        encryption = form.encryption if stored.kind == CHILD else self.encryption
        key_id = lacked_key(encryption, stored.value)
        return key_id and lacks(encryption, key_id)


def opened_signal(encryption: Encrypted | None, data: bytes, task_id: bytes, name: str) -> bytes:
    """The clear value of the stored signal `name`. Raises DecryptionError."""
    place = sealed.SIGNAL, name.partition(SEPARATOR)[0].encode()
    with suppress(DecryptionError):
        return opened(encryption, data, *place, task_id)
    return opened(encryption, data, *place, b"")  # its sender did not know the receiver


def is_misannotated(form: Form, mismatch: Mismatch) -> bool:
    """Whether a value only differs from a plain annotation, which Python does not enforce."""
    return not (form.shape.converts or form.shape is UNTYPED or isinstance(mismatch, Changed))


def problem_of(error: Exception) -> str:
    """Why a value cannot be written or read, to follow the words "the value"."""
    if isinstance(error, Mismatch):
        return str(error)
    return f" is invalid: {type(error).__name__ if is_secret.get() else error}"


def form_of_type(codec: Codec, annotation: Any) -> Form:
    """The form for values of a type."""
    # `list[int]` is a new object each time. Unions in another order are equal, but read otherwise.
    key = codec.name, id(annotation) if isinstance(annotation, type) else repr(annotation)
    found = _forms.get(key)
    if found is not None and found[1] == annotation:
        return found[0]
    shape = Shapes(codec.key_types).of(type(None) if annotation is None else annotation)
    return _keep(key, Form(codec, shape), annotation)


def form_of_result(codec: Codec, function: Any) -> Form:
    """The form for what a function returns."""
    if type(function) is not FunctionType or hasattr(function, "__wrapped__"):
        return _form_of_callable(codec, function)
    # Lambdas and inner functions are new in each run, but their code is not.
    code = function.__code__
    try:
        annotation = function.__annotations__.get("return")
    except NameError:  # since Python 3.14, a name that only type checkers import
        annotation = None
    key = codec.name, id(code)
    if (found := _forms.get(key)) is not None and found[1][1] == annotation:
        return found[0]
    shape = Types(function).shape(codec.key_types).result
    return _keep(key, Form(codec, shape), (code, annotation))


def form_of_task(codec: Codec, types: Types) -> Form:
    """The form for the result of a task. As everywhere, its plain annotations are not enforced."""
    shape = types.shape(codec.key_types).result
    return Form(codec, shape if shape.converts else UNTYPED)


def _form_of_callable(codec: Codec, function: Any) -> Form:
    if isinstance(function, type):
        return form_of_type(codec, function)
    if isinstance(function, MethodType):
        return form_of_result(codec, function.__func__)
    if isinstance(function, functools.partial):
        return form_of_result(codec, function.func)
    if hasattr(function, "__wrapped__"):
        return form_of_result(codec, function.__wrapped__)
    call = type(function).__call__
    return form_of_result(codec, call) if type(call) is FunctionType else Form(codec)


def _keep(key: tuple[Any, ...], form: Form, named: Any) -> Form:
    if len(_forms) >= _FORMS_MAX:
        _forms.clear()
    _forms[key] = form, named
    return form

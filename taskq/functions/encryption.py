"""The keys of an app, and how they encrypt and decrypt values.

`taskq/messages/sealed.py` has the format.

The cipher is AES-SIV (RFC 5297). A nonce may repeat there, so a schedule or a child can have the
same bytes each time it is made: the cluster compares their payloads.

A value is bound to its purpose and its place, as associated data:

    payload       the task's name and content type; its id is not known yet, and debounce moves it
    result        the task's id, which a parent has with its copy
    step          the task's id and the step's name
    signal        the signal's name, and the receiver's id if the sender knows it
    output, log   the task's id
    value         the task's id and the value's name

Everything that a run writes is encrypted with the key of its payload, so the program that submitted
the task can read it during a key rotation.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterable, Mapping
from copy import copy
from typing import Any

import msgpack

from taskq.client.submission import TaskSpec, maker_of, set_maker
from taskq.errors import TaskqError
from taskq.messages import sealed
from taskq.primitives.tracebacks import hides_variables
from taskq.typed.codec import CONTENT_TYPE_HEADER, CONTENT_TYPE_JSON, codec_named

# By this prefix people, and scanners for leaked secrets, recognise a key.
KEY_PREFIX = "tqe_"
# With it, equal values have equal bytes.
FIXED_NONCE = bytes(sealed.NONCE_SIZE)

_KEY_SIZE = 32
# Ours, or 32 bytes in Base64, as `openssl rand -base64 32` prints them.
_KEY = re.compile(rf"{KEY_PREFIX}([A-Za-z0-9_-]{{43}})|([A-Za-z0-9_+/-]{{43}})=")
_SIV_KEY_SIZE = 64
_BODY_AT = sealed.HEAD_SIZE + sealed.NONCE_SIZE
_ADVICE = "make one with `taskq encryption create-key`"


class DecryptionError(TaskqError, ValueError):
    """A value cannot be decrypted: the app lacks its key, the value was changed, or it is not
    encrypted although it must be. `key_id` is the id of its key; empty if it has none."""

    __module__ = "taskq"  # as people import it

    def __init__(self, message: str, key_id: str = "") -> None:
        super().__init__(message)
        self.key_id = key_id


class Key:
    """One key. Only the library's object holds the secret, and that does not show it."""

    __slots__ = ("_cipher", "_head", "id")

    def __init__(self, key_id: str, cipher: Any) -> None:
        self.id, self._cipher = key_id, cipher
        self._head = sealed.MARK + key_id.encode()

    def __repr__(self) -> str:
        return f"<Key {self.id}>"

    def seal(self, data: bytes, *place: bytes, nonce: bytes | None = None) -> bytes:
        """Encrypts a value. `place` is its purpose, and what else it is bound to."""
        nonce = nonce or os.urandom(sealed.NONCE_SIZE)
        body = self._cipher.encrypt(b"\0" + data, self._associated(place, nonce))
        return b"".join((self._head, nonce, body))

    def open(self, data: bytes, *place: bytes) -> bytes:
        """Decrypts what `seal` has made for this place. Raises DecryptionError."""
        from cryptography.exceptions import InvalidTag

        if len(data) >= sealed.OVERHEAD and data.startswith(self._head):
            associated = self._associated(place, data[sealed.HEAD_SIZE : _BODY_AT])
            try:
                clear: bytes = self._cipher.decrypt(data[_BODY_AT:], associated)
            except InvalidTag:
                pass
            else:
                return clear[1:]
        problem = "it was changed, or belongs elsewhere"
        text = f"The {place[0].decode()} cannot be decrypted with the key {self.id}: {problem}."
        raise DecryptionError(text, self.id)

    def _associated(self, place: tuple[bytes, ...], nonce: bytes) -> list[bytes]:
        """The place is one item, because some versions of OpenSSL ignore empty ones."""
        return [self._head + msgpack.packb(place), nonce]


class Encrypted:
    """The codec of an app whose arguments, results, steps, signals and output the cluster
    [cannot read](encryption.md): `taskq.App(codec=taskq.Encrypted([new_key, old_key]))`.

    New tasks are encrypted with the first of the `keys`, and all of them decrypt. `codec`, "json"
    or "msgpack", writes the values before they are encrypted. With `accept_clear`, the app also
    takes tasks, signals and results that are not encrypted; such a task stays unencrypted,
    unless it is a workflow that restarts.

    Raises TypeError or ValueError if a key is invalid, and ImportError without `cryptography`.
    """

    __module__ = "taskq"

    @hides_variables
    def __init__(
        self, keys: Iterable[str | bytes], *, codec: str = "json", accept_clear: bool = False
    ) -> None:
        made = _made(keys)
        if not isinstance(accept_clear, bool):
            raise TypeError(f"accept_clear: must be a bool, not {type(accept_clear).__name__}")
        self._keys = {key.id: key for key in made}
        self.first = made[0]
        self.codec = codec_named(codec)
        self.accept_clear = accept_clear

    def __repr__(self) -> str:
        return f"<Encrypted with the keys {', '.join(self._keys)}>"

    def __deepcopy__(self, _: object) -> Encrypted:
        """It is never changed, and may stand in settings that are copied."""
        return self

    @property
    def key_ids(self) -> list[str]:
        """The ids of the keys, in their order. An id is derived from its key, and is not secret."""
        return list(self._keys)

    @staticmethod
    def create_key() -> str:
        """A new random key, as `taskq encryption create-key` prints it."""
        return KEY_PREFIX + base64.urlsafe_b64encode(os.urandom(_KEY_SIZE)).decode().rstrip("=")


def _made(keys: Any) -> list[Key]:
    if isinstance(keys, str | bytes | set | frozenset | Mapping) or not isinstance(keys, Iterable):
        raise TypeError(f"keys: must be a list of keys, such as [key], not {type(keys).__name__}")
    made = []
    for index, given in enumerate(keys):
        if not isinstance(given, str | bytes):
            raise TypeError(f"keys[{index}]: must be a string, not {type(given).__name__}")
        text = given if isinstance(given, str) else given.decode("latin-1")
        if not (found := _KEY.fullmatch(text)):
            raise ValueError(f"keys[{index}]: {_problem_of(text)}")
        try:
            made.append(_derived(base64.urlsafe_b64decode(f"{found[1] or found[2]}=")))
        except ImportError:
            install = 'pip install "taskq-cluster[encryption]"'
            raise ImportError(f"Encrypted needs the package cryptography: {install}") from None
    if not made:
        raise ValueError(f"keys: must have at least one key; {_ADVICE}")
    return made


def _problem_of(text: str) -> str:
    if not text.strip():
        return "is empty; is its environment variable set?"
    if _KEY.fullmatch(text.strip()):
        return "begins or ends with a space or a newline; remove it with .strip()"
    if len(_KEY.findall(text)) > 1 and "," in text:
        return 'has several keys; separate them with .split(",")'
    return f"must be {_KEY_SIZE} random bytes in Base64, not a password; {_ADVICE}"


def _derived(secret: bytes) -> Key:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    key_id = HKDF(SHA256(), sealed.KEY_ID_SIZE // 2, None, b"taskq key id").derive(secret)
    cipher = AESSIV(HKDF(SHA256(), _SIV_KEY_SIZE, None, b"taskq AES-SIV").derive(secret))
    return Key(key_id.hex(), cipher)


# --- values ---------------------------------------------------------------------------------------


def find_key(encryption: Encrypted | None, key_id: str) -> Key | None:
    """The key with this id, if an app with this `encryption` has it."""
    return None if encryption is None else encryption._keys.get(key_id)


def lacked_key(encryption: Encrypted | None, data: bytes | None) -> str:
    """The id of the key of a value if the app lacks that key, else ""."""
    key_id = sealed.key_id_of(data)
    return "" if find_key(encryption, key_id) else key_id


def lacks(encryption: Encrypted | None, key_id: str) -> str:
    """Why a value cannot be decrypted, to follow its name."""
    own = "none" if encryption is None else ", ".join(encryption.key_ids)
    return f"is encrypted with the key {key_id}, which the app does not have (it has {own})"


def opened(encryption: Encrypted | None, data: bytes, *place: bytes) -> bytes:
    """The clear form of a value that may be encrypted. Raises DecryptionError."""
    if sealed.key_id_of(data):
        return decrypted(encryption, data, *place)
    check_clear(encryption, place[0])
    return data


def decrypted(encryption: Encrypted | None, data: bytes, *place: bytes) -> bytes:
    """The same for a value that must be encrypted."""
    key_id = sealed.key_id_of(data)
    if (key := find_key(encryption, key_id)) is not None:
        return key.open(data, *place)
    problem = lacks(encryption, key_id) if key_id else "of an encrypted task is not encrypted"
    raise DecryptionError(f"The {place[0].decode()} {problem}.", key_id)


def opened_output(
    encryption: Encrypted | None, data: bytes, content_type: str, *place: bytes
) -> bytes | None:
    """`opened` for a piece or line of a task with this content type. Returns None for one from
    before a restart, if the app has the task's present key but has given up the earlier one."""
    key_id, present = (
        sealed.key_id_of(data),
        sealed.task_key_id({CONTENT_TYPE_HEADER: content_type}),
    )
    if encryption is not None and find_key(encryption, present):
        is_readable = find_key(encryption, key_id) if key_id else encryption.accept_clear
        if not is_readable:
            return None
    return opened(encryption, data, *place)


def check_clear(encryption: Encrypted | None, purpose: bytes) -> None:
    """Raises DecryptionError unless the app takes a value that is not encrypted."""
    if encryption is not None and not encryption.accept_clear:
        advice = "the app accepts that only with Encrypted(..., accept_clear=True)"
        raise DecryptionError(f"The {purpose.decode()} is not encrypted, and {advice}.")


# --- tasks ----------------------------------------------------------------------------------------


def place_of_payload(name: str, headers: Mapping[str, str] | None) -> tuple[bytes, ...]:
    """What the payload of a task is bound to."""
    clear_type = sealed.clear_type(headers or {}) or CONTENT_TYPE_JSON
    return sealed.PAYLOAD, name.encode(), clear_type.encode()


def seal_spec(spec: TaskSpec[Any], key: Key, nonce: bytes | None = None) -> None:
    """Encrypts a spec in place."""
    place = place_of_payload(spec.name, spec.headers)
    spec.payload = key.seal(spec.payload, *place, nonce=nonce)
    content_type = sealed.content_type(key.id, place[-1].decode())
    spec.headers = {**(spec.headers or {}), CONTENT_TYPE_HEADER: content_type}


def opened_spec(encryption: Encrypted | None, spec: TaskSpec[Any]) -> TaskSpec[Any]:
    """A copy of an encrypted spec as it was before `seal_spec`. Raises DecryptionError."""
    clear, place = copy(spec), place_of_payload(spec.name, spec.headers)
    clear.payload = decrypted(encryption, spec.payload, *place)
    clear.headers = headers = {**(spec.headers or {}), CONTENT_TYPE_HEADER: place[-1].decode()}
    if headers[CONTENT_TYPE_HEADER] == CONTENT_TYPE_JSON:
        del headers[CONTENT_TYPE_HEADER]
    set_maker(clear, maker_of(spec))
    return clear


def resealed(
    encryption: Encrypted | None, spec: TaskSpec[Any], nonce: bytes, key_id: str = ""
) -> TaskSpec[Any]:
    """A spec whose bytes depend only on its arguments, the nonce and the key. That is `key_id` if
    the app has it. A spec that the app has not encrypted is returned as it is."""
    own = find_key(encryption, sealed.task_key_id(spec.headers or {}))
    if own is not None:
        spec = opened_spec(encryption, spec)
        seal_spec(spec, find_key(encryption, key_id) or own, nonce)
    return spec

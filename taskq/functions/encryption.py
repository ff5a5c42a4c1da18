"""Encrypts ("seals") and decrypts ("opens") the data of tasks with an app's keys.

`taskq/messages/sealed.py` defines the format. The cipher is AES-SIV (RFC 5297), which tolerates
repeated nonces. Schedules and the child tasks of workflows reuse nonces on purpose. The cluster
compares their payloads to detect changes, so the same arguments must produce the same bytes.

Each value is bound to its "place", which is passed to the cipher as associated data. A value that
is copied to another place cannot be decrypted. A place consists of the value's purpose (left
column) and some details (right column):

    payload       the task's name and content type
    result        the task's id
    step          the task's id and the step's name
    signal        the signal's name, and the receiver's id if the sender knows it
    output, log   the task's id
    value         the task's id and the value's name

A payload is not bound to a task id. The id is unknown when the payload is encrypted, and a
debounced submit can replace the payload of an existing task that has another id.

A task encrypts everything it stores with the same key as its payload. The submitter can therefore
read the results even during a key rotation.
"""

import base64
import os
import re
from collections.abc import Iterable, Mapping
from copy import copy
from typing import TYPE_CHECKING, Any

import msgpack

from taskq.client.submission import TaskSpec, maker_of, set_maker
from taskq.errors import TaskqError
from taskq.messages import sealed
from taskq.primitives.tracebacks import hides_variables
from taskq.typed.codec import CONTENT_TYPE_HEADER, CONTENT_TYPE_JSON, codec_named

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV

# This prefix lets people and secret scanners recognize a key.
KEY_PREFIX = "tqe_"
# With this nonce, equal values encrypt to identical bytes.
FIXED_NONCE = bytes(sealed.NONCE_SIZE)

_KEY_SIZE = 32
# Matches a key from `create_key`, or 32 bytes in Base64, as printed by `openssl rand -base64 32`.
_KEY = re.compile(rf"{KEY_PREFIX}([A-Za-z0-9_-]{{43}})|([A-Za-z0-9_+/-]{{43}})=")
_SIV_KEY_SIZE = 64
# An encrypted value consists of a head that names its key, the nonce, and the encrypted body.
_BODY_OFFSET = sealed.HEAD_SIZE + sealed.NONCE_SIZE
_ADVICE = "make one with `taskq encryption create-key`"


class DecryptionError(TaskqError, ValueError):
    """Raised when a value cannot be decrypted.

    The app may lack the key, the value may have been modified, or it may be unencrypted although
    the app requires encryption.

    - `key_id`: the id of the value's key, or "" if the value is not encrypted.
    """

    __module__ = "taskq"  # Tracebacks show the public import path.

    def __init__(self, message: str, key_id: str = "") -> None:
        super().__init__(message)
        self.key_id = key_id
        # The message without its subject, such as "is not encrypted". Empty if it is not known.
        self._problem = ""


def _decryption_error(purpose: bytes, problem: str, key_id: str = "") -> DecryptionError:
    """Returns the error for a value. `problem` follows a subject such as "The result"."""
    error = DecryptionError(f"The {purpose.decode()} {problem}.", key_id)
    error._problem = problem
    return error


def decryption_clause(error: DecryptionError) -> str:
    """Describes an error for use in a sentence that has already named the value."""
    if error._problem:
        return f"it {error._problem}"
    return str(error).removesuffix(".")


class Key:
    """An encryption key. The secret is held only by the cipher object, which never displays it."""

    __slots__ = ("_cipher", "_head", "id")

    def __init__(self, key_id: str, cipher: AESSIV) -> None:
        self.id = key_id
        self._cipher = cipher
        # The prefix of every value that this key encrypts.
        self._head = sealed.MARK + key_id.encode()

    def __repr__(self) -> str:
        return f"<Key {self.id}>"

    def seal(self, data: bytes, *place: bytes, nonce: bytes | None = None) -> bytes:
        """Encrypts `data` and binds it to `place`. The nonce is random by default."""
        nonce = nonce or os.urandom(sealed.NONCE_SIZE)
        # The leading zero byte ensures that the plaintext is never empty. `open` removes it.
        body = self._cipher.encrypt(b"\0" + data, self._associated(place, nonce))
        return b"".join((self._head, nonce, body))

    def open(self, data: bytes, *place: bytes) -> bytes:
        """Decrypts a value that was sealed for `place`. Raises DecryptionError if that fails."""
        from cryptography.exceptions import InvalidTag

        if len(data) >= sealed.OVERHEAD and data.startswith(self._head):
            associated = self._associated(place, data[sealed.HEAD_SIZE : _BODY_OFFSET])
            try:
                clear: bytes = self._cipher.decrypt(data[_BODY_OFFSET:], associated)
            except InvalidTag:
                pass
            else:
                return clear[1:]
        cause = "it was changed, or belongs elsewhere"
        problem = f"cannot be decrypted with the key {self.id}: {cause}"
        raise _decryption_error(place[0], problem, self.id)

    def _associated(self, place: tuple[bytes, ...], nonce: bytes) -> list[bytes]:
        """Returns the associated data for the cipher.

        The parts of the place are packed into one item, because some versions of OpenSSL ignore
        empty items.
        """
        return [self._head + msgpack.packb(place), nonce]


class Encrypted:
    """A codec that [encrypts](guides/encryption.md) an app's data, so the cluster cannot read it.

    It covers arguments, results, steps, signals and output. Use it as
    `taskq.App(codec=taskq.Encrypted([new_key, old_key]))`.

    - `keys`: the app's keys. The first one encrypts new tasks, and all of them can decrypt.
    - `codec`: how values are serialized before encryption: "json" or "msgpack".
    - `accept_clear`: whether to also accept unencrypted tasks, signals and results. The data of an
      unencrypted task stays unencrypted. An unencrypted workflow becomes encrypted when it restarts
      itself.

    Raises TypeError or ValueError if a key is invalid, and ImportError if the `cryptography`
    package is not installed.
    """

    __module__ = "taskq"

    @hides_variables
    def __init__(
        self, keys: Iterable[str | bytes], *, codec: str = "json", accept_clear: bool = False
    ) -> None:
        parsed_keys = _parse_keys(keys)
        if not isinstance(accept_clear, bool):
            raise TypeError(f"accept_clear: must be a bool, not {type(accept_clear).__name__}")
        self._keys = {key.id: key for key in parsed_keys}
        self.first = parsed_keys[0]
        self.codec = codec_named(codec)
        self.accept_clear = accept_clear

    def __repr__(self) -> str:
        return f"<Encrypted with the keys {', '.join(self._keys)}>"

    def __deepcopy__(self, _: object) -> Encrypted:
        """Returns this immutable object itself, so that settings which hold it can be copied."""
        return self

    @property
    def key_ids(self) -> list[str]:
        """The ids of the keys, in order. An id is derived from its key, and is not secret."""
        return list(self._keys)

    @staticmethod
    def create_key() -> str:
        """Returns a new random key, like the command `taskq encryption create-key`."""
        return KEY_PREFIX + base64.urlsafe_b64encode(os.urandom(_KEY_SIZE)).decode().rstrip("=")


def _parse_keys(keys: object) -> list[Key]:
    """Validates the `keys` argument of `Encrypted`, and returns a `Key` for each entry."""
    # These types are iterable too, but are not ordered lists of keys.
    is_wrong_iterable = isinstance(keys, str | bytes | set | frozenset | Mapping)
    if is_wrong_iterable or not isinstance(keys, Iterable):
        raise TypeError(f"keys: must be a list of keys, such as [key], not {type(keys).__name__}")
    parsed_keys = []
    for index, key in enumerate(keys):
        if not isinstance(key, str | bytes):
            raise TypeError(f"keys[{index}]: must be a string, not {type(key).__name__}")
        text = key if isinstance(key, str) else key.decode("latin-1")
        match = _KEY.fullmatch(text)
        if match is None:
            raise ValueError(f"keys[{index}]: {_problem_of(text)}")
        digits = match[1] or match[2]  # `_KEY` has one group for each of its two forms.
        try:
            parsed_keys.append(_derive_key(base64.urlsafe_b64decode(f"{digits}=")))
        except ImportError:
            from taskq.installation import install_command  # It is slow to import.

            install = install_command("encryption")
            raise ImportError(f"Encrypted needs the package cryptography: {install}") from None
    if not parsed_keys:
        raise ValueError(f"keys: must have at least one key; {_ADVICE}")
    return parsed_keys


def _problem_of(text: str) -> str:
    """Explains why a string is not a valid key, without revealing the string."""
    if not text.strip():
        return "is empty; is its environment variable set?"
    if _KEY.fullmatch(text.strip()):
        return "begins or ends with a space or a newline; remove it with .strip()"
    if len(_KEY.findall(text)) > 1 and "," in text:
        return 'has several keys; separate them with .split(",")'
    return f"must be {_KEY_SIZE} random bytes in Base64, not a password; {_ADVICE}"


def _derive_key(secret: bytes) -> Key:
    """Derives the public key id and the cipher's key from a secret."""
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    id_size = sealed.KEY_ID_SIZE // 2  # Each byte becomes two hex digits.
    key_id = HKDF(SHA256(), id_size, salt=None, info=b"taskq key id").derive(secret)
    cipher = AESSIV(HKDF(SHA256(), _SIV_KEY_SIZE, salt=None, info=b"taskq AES-SIV").derive(secret))
    return Key(key_id.hex(), cipher)


def find_key(encryption: Encrypted | None, key_id: str) -> Key | None:
    """Returns the key with this id, or None. `encryption` is None for an app without keys."""
    return None if encryption is None else encryption._keys.get(key_id)


def lacked_key(encryption: Encrypted | None, data: bytes | None) -> str:
    """Returns the id of the key that `data` needs if the app lacks that key, or else ""."""
    key_id = sealed.key_id_of(data)
    return "" if find_key(encryption, key_id) else key_id


def lacks(encryption: Encrypted | None, key_id: str) -> str:
    """Returns the end of a sentence about a missing key, to follow a subject like "The result"."""
    own = "none" if encryption is None else ", ".join(encryption.key_ids)
    return f"is encrypted with the key {key_id}, which the app does not have (it has {own})"


def opened(encryption: Encrypted | None, data: bytes, *place: bytes) -> bytes:
    """Decrypts a value if it is encrypted, and otherwise returns it unchanged.

    Raises DecryptionError if decryption fails, or if the app does not accept unencrypted values.
    """
    if sealed.key_id_of(data):
        return decrypted(encryption, data, *place)
    check_clear(encryption, place[0])
    return data


def decrypted(encryption: Encrypted | None, data: bytes, *place: bytes) -> bytes:
    """Decrypts a value that must be encrypted. Raises DecryptionError if that fails."""
    key_id = sealed.key_id_of(data)
    key = find_key(encryption, key_id)
    if key is not None:
        return key.open(data, *place)
    problem = lacks(encryption, key_id) if key_id else "of an encrypted task is not encrypted"
    raise _decryption_error(place[0], problem, key_id)


def opened_output(
    encryption: Encrypted | None, data: bytes, content_type: str, *place: bytes
) -> bytes | None:
    """Decrypts output or a log line, like `opened`. `content_type` is that of the task.

    A workflow may switch keys when it restarts, so its older output may need a key that the app no
    longer has. For such output, this function returns None instead of raising an error, provided
    that the app has the task's current key.
    """
    key_id = sealed.key_id_of(data)
    current_key_id = sealed.task_key_id({CONTENT_TYPE_HEADER: content_type})
    if encryption is not None and find_key(encryption, current_key_id):
        if key_id and find_key(encryption, key_id) is None:
            return None
        if not key_id and not encryption.accept_clear:
            return None  # The output is from before the workflow was encrypted.
    return opened(encryption, data, *place)


def check_clear(encryption: Encrypted | None, purpose: bytes) -> None:
    """Raises DecryptionError if the app does not accept unencrypted values."""
    if encryption is not None and not encryption.accept_clear:
        advice = "the app accepts that only with Encrypted(..., accept_clear=True)"
        raise _decryption_error(purpose, f"is not encrypted, and {advice}")


def place_of_payload(name: str, headers: Mapping[str, str] | None) -> tuple[bytes, ...]:
    """Returns a payload's place: its purpose, the task's name and the decrypted content type."""
    clear_type = sealed.clear_type(headers or {}) or CONTENT_TYPE_JSON
    return sealed.PAYLOAD, name.encode(), clear_type.encode()


def seal_spec(spec: TaskSpec[Any], key: Key, nonce: bytes | None = None) -> None:
    """Modifies a task spec by encrypting its payload and updating its content type."""
    place = place_of_payload(spec.name, spec.headers)
    spec.payload = key.seal(spec.payload, *place, nonce=nonce)
    clear_type = place[-1].decode()  # A payload's place ends with its content type.
    content_type = sealed.content_type(key.id, clear_type)
    spec.headers = {**(spec.headers or {}), CONTENT_TYPE_HEADER: content_type}


def opened_spec(encryption: Encrypted | None, spec: TaskSpec[Any]) -> TaskSpec[Any]:
    """Returns a decrypted copy of a task spec. Raises DecryptionError if that fails."""
    clear = copy(spec)
    place = place_of_payload(spec.name, spec.headers)
    clear.payload = decrypted(encryption, spec.payload, *place)
    content_type = place[-1].decode()  # A payload's place ends with its content type.
    headers = {**(spec.headers or {}), CONTENT_TYPE_HEADER: content_type}
    if content_type == CONTENT_TYPE_JSON:  # JSON is the default, so it needs no header.
        del headers[CONTENT_TYPE_HEADER]
    clear.headers = headers
    set_maker(clear, maker_of(spec))  # Keep the link to the app's task that created the spec.
    return clear


def resealed(
    encryption: Encrypted | None, spec: TaskSpec[Any], nonce: bytes, key_id: str = ""
) -> TaskSpec[Any]:
    """Returns a task spec encrypted again with `nonce`, so that its bytes are reproducible.

    The key `key_id` is used if the app has it. Otherwise, the spec keeps its current key. A spec
    that was not encrypted with one of the app's keys is returned unchanged.
    """
    current_key = find_key(encryption, sealed.task_key_id(spec.headers or {}))
    if current_key is not None:
        spec = opened_spec(encryption, spec)
        seal_spec(spec, find_key(encryption, key_id) or current_key, nonce)
    return spec

"""Sorts the changes of one write into the lists that LevelDB, the gaps and the volumes need."""

from collections.abc import Mapping

from cluster.storage.state.state_records import DATA
from cluster.storage.state.volumes.records import FAMILIES


class StateChanges:
    """The changes of one write. They are sorted in one pass, because there may be 100,000.

    The lists lack the payloads until `add_payloads` is called.
    """

    def __init__(self, changes: Mapping[bytes, bytes | None]) -> None:
        self.deleted_keys: list[bytes] = []  # database keys
        self.written_keys: list[bytes] = []  # database keys
        self.records: list[bytes] = []  # one for each of `written_keys`
        self.payloads: dict[bytes, bytes | None] = {}  # by the state's key
        for key, value in changes.items():
            if key[:1] in FAMILIES:
                self.payloads[key] = value
            elif value is None:
                self.deleted_keys.append(DATA + key)
            else:
                self.written_keys.append(DATA + key)
                self.records.append(value)

    def add_payloads(self, pointers: Mapping[bytes, bytes]) -> None:
        """Adds the payloads to the lists. A payload in a volume is stored as its pointer."""
        for key, value in self.payloads.items():
            if value is None:
                self.deleted_keys.append(DATA + key)
            else:
                self.written_keys.append(DATA + key)
                self.records.append(pointers.get(key, value))

    @property
    def size(self) -> int:
        """The bytes of the listed keys and records, without the keys' prefixes."""
        key_count = len(self.deleted_keys) + len(self.written_keys)
        key_size = sum(map(len, self.deleted_keys)) + sum(map(len, self.written_keys))
        return key_size - key_count * len(DATA) + sum(map(len, self.records))

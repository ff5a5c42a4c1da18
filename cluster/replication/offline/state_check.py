"""Checks that the records of a stopped node's state match each other and the state's counters."""

from collections.abc import Iterable

from taskq.machine.account import Account


class StateCheck:
    """Checks one state. Pass its pairs to `take` in ascending order, and then call `mistake`."""

    def __init__(self) -> None:
        self._account = Account()
        self._unreadable = ""

    def take(self, key: bytes, value: bytes) -> None:
        """Processes one pair."""
        if self._unreadable:
            return
        try:
            self._account.take(key, value)
        except (ValueError, LookupError, TypeError, AssertionError) as error:
            self._unreadable = f"a record cannot be read: {error}"

    def mistake(self) -> str:
        """Returns a description of the first problem, or "" if the state is complete."""
        return self._unreadable or next(self._account.mistakes(), "")


def first_mistake(pairs: Iterable[tuple[bytes, bytes]]) -> str:
    """Returns `StateCheck.mistake` for all pairs of a state."""
    check = StateCheck()
    for key, value in pairs:
        check.take(key, value)
    return check.mistake()

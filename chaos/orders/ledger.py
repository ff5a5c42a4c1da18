"""Records the side effects of the workers in a file, and checks them."""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

FILE_NAME = "ledger.jsonl"


class Request(NamedTuple):
    """A request to the bank or the warehouse."""

    order: int
    # "charge", "refund" or "ship".
    action: str
    # Only the first request with this idempotency key has an effect.
    key: str


def record(home: Path, request: Request) -> None:
    """Appends a request in a single write, so that workers can share the file."""
    with (home / FILE_NAME).open("ab", buffering=0) as file:
        file.write(f"{json.dumps(request)}\n".encode())


def read(home: Path) -> list[Request]:
    """Returns the requests that are completely written."""
    return Reader(home).read_new()


class Reader:
    """Follows a ledger while it grows."""

    def __init__(self, home: Path) -> None:
        self._path = home / FILE_NAME
        self._offset = 0  # where the first unread line begins

    def read_new(self) -> list[Request]:
        """Returns the requests that were completely written since the last call."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            *lines, incomplete_line = file.read().split(b"\n")
            self._offset = file.tell() - len(incomplete_line)
        return [Request(*json.loads(line)) for line in lines]


def violations(requests: Iterable[Request], is_shipped: Mapping[int, bool]) -> list[str]:
    """Returns the orders whose effects are wrong. `is_shipped` has each workflow's own report."""
    by_key: dict[str, Request] = {}
    for request in requests:
        by_key.setdefault(request.key, request)
    actions = defaultdict(list)
    for request in by_key.values():
        actions[request.order].append(request.action)
    return [
        f"order {order} (reported as shipped: {shipped}) has the effects {actions[order]}"
        for order, shipped in is_shipped.items()
        if _net_effects(actions[order]) != (["charge", "ship"] if shipped else [])
    ]


def _net_effects(actions: list[str]) -> list[str]:
    """Removes each refund with the charge just before it, and refunds with nothing to return."""
    remaining: list[str] = []
    for action in actions:
        if action == "refund" and remaining in ([], ["charge"]):
            remaining.clear()
        else:
            remaining.append(action)
    return remaining

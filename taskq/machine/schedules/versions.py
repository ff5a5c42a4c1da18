"""Compares the versions of an app: PEP 440, the output of `git describe`, and numbers with words.

The order is part of what a log entry does. So it is written here, and not taken from a library
whose version could differ between nodes.
"""

from __future__ import annotations

import re
from typing import Any

_DIRTY = re.compile(r"[-+._](dirty|broken)$")
_DESCRIBED = re.compile(r"(.+)-([0-9]+)-g[0-9a-f]{4,}")
# A commit's hash, and whatever follows it. It says nothing about order. One short hash in 27 has
# only digits; a date has eight.
_HASH = re.compile(r"(^|[-+._])(g[0-9a-f]{7,}|(?=[0-9]*[a-f])[0-9a-f]{7,}|[0-9]{7})([-+._].*)?$")
_LAST_ZEROS = re.compile(r"(\.0+)+(?![.]?[0-9])")
_PEP_440 = re.compile(
    r"(?:(?P<epoch>[0-9]+)!)?(?P<release>[0-9]+(?:\.[0-9]+)*)"
    r"(?:[-_.]?(?P<stage>alpha|a|beta|b|preview|pre|c|rc)[-_.]?(?P<pre>[0-9]*))?"
    r"(?:(?:-(?=[0-9])|[-_.]?(?:post|rev|r)[-_.]?)(?P<post>[0-9]*))?"
    r"(?:[-_.]?dev[-_.]?(?P<dev>[0-9]*))?"
    r"(?:\+(?P<local>[a-z0-9._-]+))?"
)
_STAGES = {"a": 1, "alpha": 1, "b": 2, "beta": 2, "c": 3, "rc": 3, "pre": 3, "preview": 3}
_DEVELOPMENT, _FINAL = 0, 4


def compare(one: str, other: str) -> int:
    """Positive if `one` is newer, negative if `other` is. 0 if they are equal or have no order: one
    is empty or a commit's hash, or they begin with different words."""
    (prefix, number, commits), (its_prefix, its_number, its_commits) = _parts(one), _parts(other)
    if not (number and its_number) or prefix != its_prefix:
        return 0
    ranks: list[Any] = [_pep_440_rank(number), _pep_440_rank(its_number)]
    if None in ranks:
        ranks = [plain_rank(_LAST_ZEROS.sub("", one)) for one in (number, its_number)]
    first, second = (ranks[0], commits), (ranks[1], its_commits)
    return (first > second) - (first < second)


def plain_rank(version: str) -> list[tuple[int, str]]:
    """Greater for a newer version: "" < "1.9" < "1.10rc1" < "1.10" < "1.10.1". At feature level 2
    this is the only order."""
    parts = re.findall("([0-9]+)|([A-Za-z]+)", version.removeprefix("v"))
    rank = [(int(digits), "") if digits else (-2, word) for digits, word in parts]
    return [*rank, (-1, "")] if rank else []


def _parts(version: str) -> tuple[str, str, int]:
    """The words before the first digit, the rest without a hash, and the commits since the tag."""
    text, commits = _DIRTY.sub("", version.strip().lower()), 0
    if described := _DESCRIBED.fullmatch(text):
        text, commits = described[1], int(described[2])
    prefix, *number = re.split("(?=[0-9])", _HASH.sub("", text), maxsplit=1)
    return prefix.removesuffix("v"), "".join(number), commits


def _pep_440_rank(version: str) -> tuple[Any, ...] | None:
    found = _PEP_440.fullmatch(version)
    if found is None:
        return None
    release = [int(part) for part in found["release"].split(".")]
    while release and not release[-1]:
        release.pop()
    pre, post, dev = (
        -1 if found[name] is None else int(found[name] or 0) for name in ("pre", "post", "dev")
    )
    stage = _STAGES.get(found["stage"], _DEVELOPMENT if post < 0 <= dev else _FINAL)
    # Unlike in PEP 440, the numbers inside a local part compare as numbers: build7 < build10.
    local = plain_rank(found["local"] or "")[:-1]
    return int(found["epoch"] or 0), release, stage, pre, post, dev < 0, dev, local

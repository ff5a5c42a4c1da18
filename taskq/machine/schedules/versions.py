"""Compares the version strings of users' apps, to decide which release is newer.

The supported forms are PEP 440 versions, the output of `git describe`, and other mixtures of
numbers and words.

The result affects the replicated state, so it must be the same on all nodes. That rules out a
library, whose version could differ between nodes.
"""

import re
from typing import Any, NamedTuple

# The suffix that `git describe` adds for a modified or corrupt work tree.
_DIRTY = re.compile(r"[-+._](dirty|broken)$")
# The output of `git describe`. Captures the tag, and the number of commits since the tag.
_DESCRIBED = re.compile(r"(.+)-([0-9]+)-g[0-9a-f]{4,}")
# A commit hash and anything after it. This part is ignored, because hashes have no order.
# A hash has one of three forms:
# - "g" and seven or more hexadecimal digits.
# - Seven or more hexadecimal digits, including a letter.
# - Exactly seven decimal digits, as in about 4% of short hashes. Eight digits could be a date.
_HASH = re.compile(r"(^|[-+._])(g[0-9a-f]{7,}|(?=[0-9]*[a-f])[0-9a-f]{7,}|[0-9]{7})([-+._].*)?$")
# Trailing zero components, such as the ".0.0" in "2.0.0-final".
_LAST_ZEROS = re.compile(r"(\.0+)+(?![.]?[0-9])")
_PEP_440 = re.compile(
    r"(?:(?P<epoch>[0-9]+)!)?(?P<release>[0-9]+(?:\.[0-9]+)*)"
    r"(?:[-_.]?(?P<stage>alpha|a|beta|b|preview|pre|c|rc)[-_.]?(?P<pre>[0-9]*))?"
    r"(?:(?:-(?=[0-9])|[-_.]?(?:post|rev|r)[-_.]?)(?P<post>[0-9]*))?"
    r"(?:[-_.]?dev[-_.]?(?P<dev>[0-9]*))?"
    r"(?:\+(?P<local>[a-z0-9._-]+))?"
)
# The order of the stages of a release, from `_DEVELOPMENT` to `_FINAL`.
_STAGES = {"a": 1, "alpha": 1, "b": 2, "beta": 2, "c": 3, "rc": 3, "pre": 3, "preview": 3}
_DEVELOPMENT = 0
_FINAL = 4
# In `plain_rank`, a word sorts before the end of a version, and the end sorts before any number.
_WORD = -2
_END = -1
# The number of a PEP 440 segment that a version does not have.
_ABSENT = -1


class _Parts(NamedTuple):
    """The parts of a version. For "shop-v1.2-5-gabc1234", they are "shop-", "1.2" and 5."""

    prefix: str  # The text before the first digit, without a final "v".
    number: str  # The rest, without any commit hash.
    commits: int  # The number of commits since the tag.


def compare(version: str, other: str) -> int:
    """Returns 1 if `version` is newer than `other`, and -1 if it is older.

    Returns 0 if the versions are equal or cannot be compared. They cannot be compared if either is
    empty or only a commit hash, or if they begin with different words.
    """
    left = _split(version)
    right = _split(other)
    if not left.number or not right.number or left.prefix != right.prefix:
        return 0
    left_rank: Any = _pep_440_rank(left.number)
    right_rank: Any = _pep_440_rank(right.number)
    if left_rank is None or right_rank is None:
        left_rank = plain_rank(_LAST_ZEROS.sub("", left.number))
        right_rank = plain_rank(_LAST_ZEROS.sub("", right.number))
    left_key = (left_rank, left.commits)
    right_key = (right_rank, right.commits)
    if left_key == right_key:
        return 0
    return 1 if left_key > right_key else -1


def plain_rank(version: str) -> list[tuple[int, str]]:
    """Returns a sort key for any version: "" < "1.9" < "1.10rc1" < "1.10" < "1.10.1".

    Clusters at feature level 2 compare versions by this key alone.
    """
    rank = []
    for digits, word in re.findall("([0-9]+)|([A-Za-z]+)", version.removeprefix("v")):
        if digits:
            rank.append((int(digits), ""))
        else:
            rank.append((_WORD, word))
    if rank:
        rank.append((_END, ""))
    return rank


def _split(version: str) -> _Parts:
    text = _DIRTY.sub("", version.strip().lower())
    commits = 0
    described = _DESCRIBED.fullmatch(text)
    if described:
        text = described[1]
        commits = int(described[2])
    text = _HASH.sub("", text)
    prefix = re.split("[0-9]", text, maxsplit=1)[0]
    number = text.removeprefix(prefix)
    return _Parts(prefix.removesuffix("v"), number, commits)


def _pep_440_rank(version: str) -> tuple[object, ...] | None:
    """Returns a sort key for a PEP 440 version, or None if the version has another form."""
    match = _PEP_440.fullmatch(version)
    if match is None:
        return None
    epoch = int(match["epoch"] or 0)
    release = [int(part) for part in match["release"].split(".")]
    while release and release[-1] == 0:
        release.pop()
    pre = _segment_number(match["pre"])
    post = _segment_number(match["post"])
    dev = _segment_number(match["dev"])
    if match["stage"]:
        stage = _STAGES[match["stage"]]
    elif dev != _ABSENT and post == _ABSENT:
        # A plain development version, such as "1.0.dev5", is older than all pre-releases of "1.0".
        stage = _DEVELOPMENT
    else:
        stage = _FINAL
    is_finished = dev == _ABSENT  # "1.0a1" is newer than "1.0a1.dev5".
    # Unlike in PEP 440, the numbers inside a local part compare as numbers: build7 < build10.
    local = plain_rank(match["local"] or "")[:-1]  # Without the `_END` item.
    return epoch, release, stage, pre, post, is_finished, dev, local


def _segment_number(digits: str | None) -> int:
    """Returns the number of an optional segment. A segment without digits, like "rc", has 0."""
    if digits is None:
        return _ABSENT
    return int(digits or 0)

"""Generates valid, extreme and barely invalid wire values for every kind of field."""

from typing import Any

from hypothesis import strategies as st

from taskq import fields
from taskq.fields import Kind, kinds_of
from taskq.messages.search import WAIT_PATTERN

# Texts and lists are not tried at limits above this size, which would be too slow for a unit test.
SIZE_TRIED_MAX = 200_000
U64_MAX = (1 << 64) - 1
I64_MIN = -(1 << 63)


def sample(kind: Kind) -> Any:
    """Returns a valid value, in which every optional part is present."""
    match kind:
        case fields.Int() | fields.Real():
            return kind.low
        case fields.Bool():
            return True
        case fields.Text():
            return "child" if kind.pattern == WAIT_PATTERN else "a" * max(kind.size_min, 1)
        case fields.Bytes():
            return b"\x07" * kind.size_min
        case fields.Maybe():
            return sample(kind.inner)
        case fields.ListOf():
            return [sample(kind.inner) for _ in range(max(kind.count_min, 1))]
        case fields.MapOf():
            return {sample(kind.key): sample(kind.value)}
        case fields.Answer():
            return [False, ["NOT_FOUND", "no such task"]]
        case fields.Record():
            return [sample(inner) for inner in kinds_of(kind.shape).values()]
    raise AssertionError(f"no sample of {kind}")


def extremes(kind: Kind) -> list[Any]:
    """Returns valid values at the limits."""
    match kind:
        case fields.Int():
            return [kind.low, kind.high]
        case fields.Real():
            return [kind.low, kind.low + 0.5, kind.high]
        case fields.Bool():
            return [True, False]
        case fields.Text() if kind.pattern is not None:
            is_wait = kind.pattern == WAIT_PATTERN
            return ["child", "signal:é"] if is_wait else ["a", "a" * 200, "Az09._:-"]
        case fields.Text():
            return ["é" * size for size in _sizes(kind.size_min, kind.size_max)]
        case fields.Bytes():
            return [bytes(size) for size in _sizes(kind.size_min, kind.size_max)]
        case fields.Maybe():
            return [None, *extremes(kind.inner)]
        case fields.ListOf():
            item = sample(kind.inner)
            return [[item] * size for size in _sizes(kind.count_min, kind.count_max)]
        case fields.MapOf():
            value = sample(kind.value)
            return [{}, {f"k{n}": value for n in range(kind.count_max)}]
        case fields.Answer():
            return [[True, []], [False, ["NOT_FOUND", ""]]]
        case fields.Record():
            required = len(kind.shape._fields) - len(kind.shape._field_defaults)  # type: ignore[attr-defined]
            return [sample(kind), sample(kind)[:required]]
    raise AssertionError(f"no extremes of {kind}")


def illegal(kind: Kind) -> list[Any]:
    """Returns values that msgpack can encode, but that are barely invalid."""
    wrong_types: list[Any] = [1.5, float("nan"), [[]], {"a": []}]
    match kind:
        case fields.Int():
            over = [kind.high + 1] if kind.high < U64_MAX else []
            return [
                *wrong_types,
                None,
                True,
                False,
                "1",
                b"1",
                kind.low - 1,
                *over,
                U64_MAX,
                I64_MIN,
            ]
        case fields.Real():
            return [*wrong_types[1:], None, True, "1", kind.low - 0.5, kind.high + 1, float("inf")]
        case fields.Bool():
            return [*wrong_types, None, 0, 1, "true"]
        case fields.Text() if kind.pattern is not None:
            return [*wrong_types, None, 1, b"a", "", "a" * 201, "a b", "a\n", "é", "a\0", "a/b"]
        case fields.Text():
            short = ["a" * (kind.size_min - 1)] if kind.size_min else []
            return [*wrong_types, None, 1, b"a", *short, *("é" * n for n in _above(kind.size_max))]
        case fields.Bytes():
            short = [bytes(kind.size_min - 1)] if kind.size_min else []
            return [*wrong_types, None, 1, "a", *short, *(bytes(n) for n in _above(kind.size_max))]
        case fields.Maybe():
            return [value for value in illegal(kind.inner) if value is not None]
        case fields.ListOf():
            item = sample(kind.inner)
            few = [[item] * (kind.count_min - 1)] if kind.count_min else []
            many = [[item] * size for size in _above(kind.count_max)]
            with_wrong_item = [
                [item] * kind.count_min + [wrong] for wrong in illegal(kind.inner)[:6]
            ]
            return [1.5, None, "a", b"a", {}, {"0": item}, *few, *many, *with_wrong_item]
        case fields.MapOf():
            key = sample(kind.key)
            value = sample(kind.value)
            many = {f"k{n}": value for n in range(kind.count_max + 1)}
            keys = [
                {wrong: value} for wrong in illegal(kind.key) if isinstance(wrong, (str, bytes))
            ]
            return [
                None,
                [],
                [[key, value]],
                many,
                *keys,
                *({key: wrong_value} for wrong_value in illegal(kind.value)),
            ]
        case fields.Answer():
            return [None, [], [True], [1, []], [True, {}], [True, [], []], "ab"]
        case fields.Record():
            whole = sample(kind)
            required = len(kind.shape._fields) - len(kind.shape._field_defaults)  # type: ignore[attr-defined]
            short = [whole[: required - 1]] if required else []
            return [None, {}, "a", [*whole, None], *short, [float("nan"), *whole[1:]]]
    raise AssertionError(f"no illegal values of {kind}")


def legal(kind: Kind) -> st.SearchStrategy[Any]:
    """Returns a strategy for valid values of small sizes."""
    match kind:
        case fields.Int():
            return st.integers(kind.low, kind.high)
        case fields.Real():
            return st.integers(kind.low, min(kind.high, 1 << 53)) | st.floats(
                kind.low, kind.low + 1
            )
        case fields.Bool():
            return st.booleans()
        case fields.Text() if kind.pattern is not None:
            return st.from_regex(kind.pattern, fullmatch=True)
        case fields.Text():
            text = st.characters(exclude_categories=["Cs"])
            return st.text(text, min_size=kind.size_min, max_size=min(kind.size_max, 30))
        case fields.Bytes():
            return st.binary(min_size=kind.size_min, max_size=min(kind.size_max, 40))
        case fields.Maybe():
            return st.none() | legal(kind.inner)
        case fields.ListOf():
            most = min(kind.count_max, max(kind.count_min, 4))
            return st.lists(legal(kind.inner), min_size=kind.count_min, max_size=most)
        case fields.MapOf():
            return st.dictionaries(
                legal(kind.key), legal(kind.value), max_size=min(kind.count_max, 4)
            )
        case fields.Answer():
            refusal = st.tuples(st.just("NOT_FOUND"), st.text(max_size=9)).map(list)
            return st.tuples(st.just(False), refusal).map(list)
        case fields.Record():
            return legal_fields(kind.shape)
    raise AssertionError(f"no strategy for {kind}")


def legal_fields(shape: type) -> st.SearchStrategy[list[Any]]:
    """Returns a strategy for the fields of a shape, which may omit trailing defaults."""
    whole = st.tuples(*(legal(kind) for kind in kinds_of(shape).values()))
    least, most = fields.counts_of(shape)
    return st.tuples(whole, st.integers(least, most)).map(lambda pair: list(pair[0][: pair[1]]))


def _sizes(low: int, high: int) -> list[int]:
    return [low, high] if high <= SIZE_TRIED_MAX else [low]


def _above(size_max: int) -> list[int]:
    return [size_max + 1] if size_max <= SIZE_TRIED_MAX else []

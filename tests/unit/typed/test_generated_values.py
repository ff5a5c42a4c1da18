"""For generated annotations and values: what is submitted keeps its data and its records."""

import re

import pytest

from taskq.app.arguments import read_result
from taskq.functions.function import run
from taskq.typed.codec import CODECS
from taskq.typed.misfits import is_marked
from tests.unit.typed.generated import case
from tests.unit.typed.test_typed_calls import echo


def records_in(value):
    return sorted(re.findall(r"\w*Class\d+", repr(value)))


def outcome(seed, annotation, value, codec):
    task, got = echo(annotation, codec=codec, strict_types=seed % 2 == 0)
    try:
        spec = task.spec(value)
    except TypeError as error:
        assert str(error).startswith("f: argument value"), (seed, annotation, error)
        return "refused"
    ended = run(task.function, spec.payload, spec.headers, None, task.rules)
    assert ended.ok, (seed, annotation, value, ended.error)
    if is_marked(CODECS[codec].decode_result(ended.result)):
        # A result in msgpack has no notes, which a date needs in a union with `str`.
        assert codec == "msgpack", seed
        with pytest.raises(TypeError, match="would arrive changed"):
            read_result(ended.result, CODECS[codec], task.rules.types)
    else:
        assert [read_result(ended.result, CODECS[codec], task.rules.types)] == got, seed
    if got == [value]:
        return "equal"
    assert task.spec(*got).payload == spec.payload, (seed, value, got)
    assert records_in(got) == records_in(value), (seed, value, got)
    return "converted"


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "seeds",
    [range(500), pytest.param(range(500, 4_000), marks=pytest.mark.slow)],
    ids=["few", "many"],
)
def test_a_value_keeps_its_data_or_is_refused(seeds):
    cases = [(seed, *found) for seed in seeds if (found := case(seed))]
    outcomes = [outcome(*one, codec) for one in cases for codec in CODECS]
    # To refuse everything would satisfy the rule, too.
    assert outcomes.count("equal") > 1.5 * len(seeds)
    assert {"converted", "refused"} < set(outcomes)

"""For generated annotations and values: what is submitted arrives equal, in both directions."""

from random import Random

import pydantic
import pytest

from taskq.app.arguments import read_result
from taskq.functions.codec import CODECS
from taskq.functions.function import run
from tests.unit.typed.generated import generate
from tests.unit.typed.test_typed_calls import echo


def cases(seed):
    random = Random(seed)
    try:
        annotation, make = generate(random, random.randint(1, 3))
        return [(annotation, make(), codec) for codec in CODECS for _ in range(2)]
    except (pydantic.PydanticUserError, pydantic.ValidationError):
        return []  # pydantic takes neither such a field nor such a value


def arrives(seed, annotation, value, codec):
    task, got = echo(annotation, codec=codec, strict_types=seed % 2 == 0)
    try:
        spec = task.spec(value)
    except TypeError as error:
        assert str(error).startswith("f: argument value"), (seed, annotation, error)
        return False
    ended = run(task.function, spec.payload, spec.headers, None, task.rules)
    assert ended.ok, (seed, annotation, value, ended.error)
    result = read_result(ended.result, CODECS[codec], task.rules.types)
    assert [*got, result] == [value, value], (seed, annotation, codec)
    return True


@pytest.mark.parametrize(
    "seeds",
    [range(300), pytest.param(range(300, 2_000), marks=pytest.mark.slow)],
    ids=["few", "many"],
)
def test_a_value_arrives_equal_or_is_refused(seeds):
    outcomes = [arrives(seed, *case) for seed in seeds for case in cases(seed)]
    # To refuse everything would satisfy the rule, too.
    assert len(outcomes) > 3 * len(seeds)
    assert 0.6 < sum(outcomes) / len(outcomes) < 0.95

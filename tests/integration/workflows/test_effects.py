"""Random orders keep the promises W1 to W6. `python -m chaos.effects --seed N` shows one."""

import pytest

from chaos.effects.checks import problems
from chaos.effects.play import play
from chaos.effects.programs import draw


@pytest.mark.parametrize("seed", range(100))
def test_an_order_keeps_the_promises(seed: int) -> None:
    program = draw(seed)
    assert problems(program, play(program)) == []

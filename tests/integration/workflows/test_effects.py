"""Random orders keep the promises W1 to W6. `python -m chaos.effects --seed N` shows one."""

import pytest

from chaos.effects.checks import problems
from chaos.effects.play import play
from chaos.effects.programs import draw
from chaos.effects.undos import checks as undo_checks
from chaos.effects.undos import play as undo_play
from chaos.effects.undos import programs as undo_programs


@pytest.mark.parametrize("seed", range(100))
def test_an_order_keeps_the_promises(seed: int) -> None:
    program = draw(seed)
    assert problems(program, play(program)) == []


# In seed 1445, the first step to redrive from began after a retry of the last such step.
@pytest.mark.parametrize("seed", [*range(8), 1445])
def test_declared_undos_keep_the_promises(seed: int) -> None:
    """`python -m chaos.effects.undos --seed N` shows the program and its trace."""
    program = undo_programs.draw(seed)
    assert undo_checks.problems(program, undo_play.play(program)) == []

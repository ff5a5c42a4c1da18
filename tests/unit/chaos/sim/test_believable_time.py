"""Tests which wall times the simulator accepts in the log, given the members' clocks."""

import pytest

from chaos.sim.clocks import Believable


@pytest.mark.parametrize(
    ("member_sets", "accepted_secs"),
    [
        pytest.param([[5, 5, 0]], 5, id="a majority is a little ahead"),
        pytest.param([[5, 0, 0]], 0, id="a minority is a little ahead"),
        pytest.param([[3600, 3600, 0]], 0, id="a majority is far ahead"),
        pytest.param([[3600], [3600, 5]], 5, id="only the former members are far ahead"),
    ],
)
def test_wall_time_may_immediately_follow_only_a_small_jump_of_a_majority(
    member_sets, accepted_secs
):
    believable = Believable()
    believable.look(0, [[0, 0, 0]], founded=True)

    believable.look(0, member_sets, founded=True)

    assert believable.ahead == accepted_secs


def test_the_first_entry_may_have_a_time_from_before_the_clocks_were_set_back():
    believable = Believable()
    believable.look(0, [[0, 0, 0]], founded=False)

    believable.look(0, [[-3600, -3600, -3600]], founded=False)

    assert believable.ahead == 0

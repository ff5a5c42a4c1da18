"""Public values survive a pickle, as in a cache or on their way to another process."""

import pickle  # noqa: TID251

import pytest

import taskq


def pickled(value):
    return pickle.loads(pickle.dumps(value))


def test_every_public_name_is_found_again():
    for name in taskq.__all__:
        assert pickled(getattr(taskq, name)) is getattr(taskq, name), name


@pytest.mark.parametrize(
    "value",
    [
        taskq.Progress(3, 10),
        taskq.Failures(groups=(), complete=True, seen=7),
        taskq.TaskSpec(queue="shop", payload=b"bytes", delay=5, total_timeout=60),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_record_is_equal_to_its_pickled_copy(value):
    assert pickled(value) == value


def test_a_piece_keeps_its_text_and_its_step():
    piece = taskq.Piece("the text")
    piece.step = "draft"
    assert pickled(piece) == "the text"
    assert pickled(piece).step == "draft"


def test_a_signal_keeps_its_type():
    signal = pickled(taskq.Signal("paid", int))
    assert signal.name == "paid"
    assert signal._value.annotation is int


def test_options_that_a_pickled_spec_lacks_get_their_defaults():
    spec = object.__new__(taskq.TaskSpec)
    spec.__setstate__((None, {"queue": "shop", "payload": b"", "name": "", "max_retries": 3}))
    assert spec == taskq.TaskSpec(queue="shop")

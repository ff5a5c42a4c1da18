"""Values whose classes hold more, or something else, than their fields say."""

import threading
from dataclasses import InitVar, dataclass
from typing import NamedTuple

import pydantic
import pytest

from taskq.typed.annotations import Shapes
from taskq.typed.shape import Changed


class Charge(NamedTuple):
    cents: int


class Refund(NamedTuple):
    cents: int


@dataclass
class Price:
    net: int
    tax: InitVar[int] = 0

    def __post_init__(self, tax):
        self.gross = self.net + tax


class Basket(pydantic.BaseModel):
    tags: list[str] = ()
    _lock = pydantic.PrivateAttr(default_factory=threading.Lock)


def arriving(kind, value):
    shape = Shapes((str,)).of(kind)
    return shape.read(shape.write(value))


def test_a_named_tuple_does_not_become_another():
    assert type(arriving(Charge, (5,))) is Charge
    with pytest.raises(Changed, match="is a Refund, but would arrive as Charge"):
        arriving(Charge, Refund(5))


def test_an_attribute_that_comes_of_an_init_var_must_not_change():
    assert arriving(Price, Price(100)).gross == 100
    with pytest.raises(Changed, match="gross would be left out"):
        arriving(Price, Price(100, 19))


def test_a_lock_and_an_unvalidated_default_are_no_reason_to_refuse():
    assert arriving(Basket, Basket()).tags == ()

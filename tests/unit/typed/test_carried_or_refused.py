"""A value arrives with its data, or the submit raises TypeError."""

import enum
import math
import os
from array import array
from collections import UserList
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path, PurePath, PureWindowsPath
from types import SimpleNamespace
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypeAliasType, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
import sqlmodel
from sqlalchemy import orm

from taskq import App
from taskq.functions.function import run
from taskq.typed.codec import CODECS
from taskq.typed.misfits import IS_INCOMPLETE, MARK, NEEDS_ANNOTATION
from tests.unit.typed.test_typed_calls import ID, NOW, Colour, echo, travel

DAY = NOW.date()


class Charge(pydantic.BaseModel):
    cents: int


class Refund(pydantic.BaseModel):
    cents: int


class CardCharge(Charge):
    pass


class Booking(pydantic.BaseModel):
    entries: list[Charge | Refund] = []
    dry_run: bool = pydantic.Field(False, exclude=True)
    ratio: float | None = None
    _token: str = ""


class Price(pydantic.BaseModel):
    cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]


class Tags(pydantic.BaseModel):
    tags: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))]


class Aliased(pydantic.BaseModel):
    name: Annotated[str, pydantic.AfterValidator(str.lower)] = pydantic.Field(alias="Name")


class Animal(msgspec.Struct):
    weight: float | None = None


class Dog(Animal):
    pass


class Pen(msgspec.Struct):
    animal: Animal


@dataclass
class Doubled:
    count: int

    def __post_init__(self):
        self.count *= 2


@dataclass(eq=False)
class Tidy:
    name: str
    extra: Any = None
    length: int = field(init=False)

    def __post_init__(self):
        self.name = self.name.strip()
        self.length = len(self.name)


@attrs.frozen
class Invoice:
    _due: date
    price: Decimal = attrs.field(converter=Decimal)
    parts: list[Invoice] = attrs.Factory(list)


@attrs.define
class Scaled:
    cents: int = attrs.field(converter=lambda euros: euros * 100)


class Base(orm.MappedAsDataclass, orm.DeclarativeBase):
    pass


class Mapped(Base):
    __tablename__ = "mapped"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True, init=False)
    due: orm.Mapped[date]


class Classic(orm.declarative_base()):
    __tablename__ = "classic"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


class Team(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)


class Player(sqlmodel.SQLModel, table=True):
    id: int | None = sqlmodel.Field(None, primary_key=True)
    born: date
    fee: Decimal = Decimal("9.90")
    team_id: int | None = sqlmodel.Field(None, foreign_key="team.id")
    team: Team | None = sqlmodel.Relationship()


class Debit(NamedTuple):
    cents: int


class Credit(NamedTuple):
    cents: int


class Maybe(enum.Enum):
    NOTHING = None
    PAIR = (1, 2)
    LIST = [1, 2]  # noqa: RUF012


class Size(enum.StrEnum):
    BIG = "big"


class Level(enum.IntEnum):
    TWO = 2


class Email(str):
    __slots__ = ()

    def __repr__(self):
        return f"Email({self!s})"


class Number(int):
    pass


Days = TypeAliasType("Days", list[date])
WITH_TOKEN = Booking()
WITH_TOKEN._token = "secret"

EQUAL = [
    (Booking, Booking(entries=[Charge(cents=1)], ratio=0.5)),
    (Aliased, Aliased(Name="ANN")),
    (Pen, Pen(Animal(1.5))),
    (Tidy, Tidy(" a ")),
    (Invoice, Invoice(DAY, "9.90", [Invoice(DAY, 1)])),
    (Mapped, Mapped(due=DAY)),
    (Email, Email("ann@example.org")),
    (dict[Number, Email], {Number(1): Email("a")}),
    (tuple[date, ...] | tuple[int, ...], (1,)),
    (TypeVar("Id", UUID, int), ID),
    (NewType("Week", Days), [DAY]),
    (Decimal, Decimal("NaN")),
]


@pytest.mark.parametrize(("annotation", "value"), EQUAL, ids=range(len(EQUAL)))
def test_it_arrives_equal(annotation, value):
    for codec in CODECS:
        assert repr(travel(annotation, value, codec)) == repr([value, value])


class Reminder(pydantic.BaseModel):
    due: datetime | str = ""
    to: dict | Charge | None = None
    copies: Iterable[str] = []
    note: Any = None


class Parcel(msgspec.Struct):
    details: dict


class Memo(pydantic.BaseModel):
    due: str | datetime


class Token(pydantic.Secret[str]):
    def _display(self):
        return "<hidden>"


class Account(pydantic.BaseModel):
    token: Token


class Dated(pydantic.BaseModel):
    made: Annotated[datetime, pydantic.AfterValidator(lambda one: one.replace(tzinfo=UTC))] = (
        datetime(2030, 1, 2)  # noqa: DTZ001
    )


class Labelled:
    """Like a Series of pandas."""

    def tolist(self):
        return [20]

    def items(self):
        return [("ann", 20)]


class Rounded(pydantic.BaseModel):
    ratio: Annotated[float, pydantic.PlainSerializer(round)]


REFUSED = [
    (Reminder, Reminder(due="20300101"), ".due is a str, but would arrive as a datetime"),
    (Reminder, Reminder(to=Charge(cents=1)), ".to is a Charge, but would arrive as a dict"),
    (Account, Account(token="x"), ".token holds a secret"),
    (Booking, Booking(entries=[Refund(cents=1)]), ".entries[0] is a Refund, but would arrive as a"),
    (Booking, Booking(entries=[CardCharge(cents=1)]), ".entries[0] is a CardCharge, but"),
    (Booking, Booking(ratio=math.inf), "['ratio'] is inf"),
    (Price, Price(cents=5), ".cents would arrive with another value"),
    (Tags, Tags(tags="a,b"), " cannot be rebuilt: Tags raises AttributeError"),
    (Pen, Pen(Dog()), ".animal is a Dog, but would arrive as an Animal"),
    (Animal, Animal(math.nan), ".weight is nan"),
    (dict[str, Doubled], {"a": Doubled(1)}, "['a'].count would arrive with another value"),
    (Scaled, Scaled(5), ".cents would arrive with another value"),
    (Debit | Credit, Credit(1), " is a Credit, but would arrive as a Debit"),
    (
        tuple[date, ...] | tuple[str, ...],
        ("2030-01-02",),
        "[0] is a str, but would arrive as a date",
    ),
    (dict[int, int], {1: 1, "1": 2}, " has two keys that would arrive as one"),
    (float, math.inf, " is inf, which json cannot carry"),
    (list[Booking], [Booking(dry_run=True)], "[0].dry_run would be left out"),
    (Booking | str, WITH_TOKEN, "._token would be left out"),
    (Player, Player(born=DAY, team=Team(id=1)), ".team would be left out"),
    (Rounded, Rounded(ratio=0.7), ".ratio would arrive with another value"),
    (Maybe, Maybe.PAIR, " would arrive with another value"),
    (PurePath, PureWindowsPath("c:/a"), " would arrive with another value"),
    (Parcel, Parcel({"due": DAY}), ".details['due'] is a date, but would arrive as a str"),
    (Memo, Memo(due=NOW), ".due is a datetime, but would arrive as a str"),
    (Reminder, Reminder(to={"at": DAY}), ".to['at'] is a date, but would arrive as a str"),
    (Colour | str, Colour.RED, " is a Colour, but would arrive as a str"),
]


@pytest.mark.parametrize(("annotation", "value", "text"), REFUSED, ids=range(len(REFUSED)))
def test_it_is_refused_with_its_place_and_a_remedy(annotation, value, text):
    with pytest.raises(TypeError) as caught:
        echo(annotation)[0].spec(value)
    assert str(caught.value).startswith(f"f: argument value{text}")
    assert "; " in str(caught.value)


class Event(pydantic.BaseModel):
    data: Any


class Server(pydantic.BaseModel):
    port: int = "25"
    hosts: Annotated[list[str], pydantic.AfterValidator(lambda hosts: hosts[::-1])] = []


class Login(pydantic.BaseModel):
    password: Annotated[str, pydantic.PlainSerializer(lambda _: "***")]


CONVERTED = [
    (Server, Server(), Server(port=25)),
    (UUID | str, ID, str(ID)),
    (list[Path | str], [Path("a")], ["a"]),
    (os.PathLike, Path("a"), "a"),
    (list[int] | tuple[int, ...], (1,), [1]),
    (Sequence[date], (DAY,), [DAY]),
    ("Missing", (1,), [1]),
    (Maybe | None, Maybe.NOTHING, None),
    (Event, Event(data={1: (DAY, ID)}), Event(data={"1": [str(DAY), str(ID)]})),
    (Event, Event(data=Charge(cents=1)), Event(data={"cents": 1})),
]


@pytest.mark.parametrize(("annotation", "value", "came"), CONVERTED, ids=range(len(CONVERTED)))
def test_it_arrives_as_plain_data_without_a_warning(annotation, value, came, caplog):
    assert travel(annotation, value) == [came, came]
    echo(annotation, strict_types=True)[0].spec(value)
    assert not caplog.records


class Session(pydantic.BaseModel):
    _id: UUID = pydantic.PrivateAttr(default_factory=uuid4)


class Traced(pydantic.BaseModel):
    _trace: UUID

    def model_post_init(self, _):
        self._trace = uuid4()


LOST = [
    (Dated, Dated(), "Dated.made changes"),
    (Server, Server(hosts=["a", "b"]), "Server.hosts changes"),
    (list[Session], [Session()] * 2, "Session._id is left out"),
    (Traced | str, Traced(), "Traced._trace is left out"),
]


@pytest.mark.parametrize(("annotation", "value", "text"), LOST, ids=range(len(LOST)))
def test_what_its_class_makes_anew_is_accepted_and_named_once(annotation, value, text, caplog):
    for codec in CODECS:
        travel(annotation, value, codec)
    assert [message.startswith(text) for message in caplog.messages] == [True]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Event(data=[pydantic.SecretStr("x")]), "holds a secret"),
        (Login(password="x"), "holds a secret"),
        (Classic(id=1), "cannot carry"),
    ],
)
def test_what_has_no_data_is_refused(value, text):
    with pytest.raises(TypeError, match=text):
        travel(type(value), value)


def test_an_iterator_in_a_model_is_read_once():
    sent = Reminder(copies=["ann"], note=[DAY, map(str.lower, ["Bob"])])
    (data,) = CODECS["json"].decode(echo(Reminder)[0].spec(sent).payload)["args"]
    assert (data["copies"], data["note"][1]) == (["ann"], ["bob"])


def test_a_submit_by_name_is_checked_too():
    with pytest.raises(TypeError, match=r"args\[0\].cents would arrive with another value"):
        App().by_name("pay").spec(Price(cents=5))


def test_a_row_of_sqlmodel_is_loaded_again_after_a_commit():
    engine = sqlmodel.create_engine("sqlite://")
    sqlmodel.SQLModel.metadata.create_all(engine)
    with sqlmodel.Session(engine) as session:
        session.add(row := Player(born=DAY))
        session.commit()
        for came in travel(Player, row):
            assert (came.id, came.born, came.fee) == (1, DAY, Decimal("9.90"))
        session.commit()
    engine.dispose()
    with pytest.raises(TypeError, match=r"value\.id is not loaded; refresh the row"):
        travel(Player, row)


def test_the_hour_that_occurs_twice_is_no_change():
    class Meeting(pydantic.BaseModel):
        at: datetime

    at = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert travel(Meeting, Meeting(at=at))[0].at.timestamp() == at.timestamp()


def test_a_field_without_a_type_is_converted_as_documented():
    assert travel(Tidy, Tidy("a", (DAY,)))[0].extra == ["2030-01-02"]
    assert travel(dict[str, Any] | list[date], {"a": DAY})[0] == {"a": "2030-01-02"}


@pytest.mark.parametrize(
    ("annotation", "value", "wanted"),
    [
        (str | date, Size.BIG, "big"),
        (Literal["a"], Email("a"), "a"),
        (UUID, Email(str(ID)), ID),
        (Size, Email("big"), Size.BIG),
        (Decimal, Level.TWO, Decimal(2)),
        (dict[int, float], {Level.TWO: Level.TWO}, {2: 2}),
        (dict[Size, int], {Email("big"): Number(1)}, {Size.BIG: 1}),
    ],
)
def test_a_subclass_of_str_or_int_stands_for_its_base(annotation, value, wanted):
    assert repr(travel(annotation, value)[0]) == repr(wanted)


def returning(annotation, value):
    def function():
        return value

    function.__annotations__ = {"return": annotation}
    rules = App().task(name="f")(function).rules
    first, second = (run(function, b"", {}, None, rules) for _ in range(2))
    assert first == second
    return first


@dataclass
class Stamped:
    stamp: int = 0

    def __post_init__(self):
        self.stamp = uuid4().int


class Basket(pydantic.BaseModel):
    lines: list[Price] = []


FILLED = Basket()
FILLED.lines.append(Price(cents=5))


class Receipt(pydantic.BaseModel):
    total: Decimal


RESULTS = [
    (Receipt, {"total": Decimal("9.90")}, {"total": "9.90"}),
    (
        Receipt,
        {"total": Decimal(1), "error": "x"},
        ["taskq:plain", {"total": "1", "error": "x"}, 3],
    ),
    (Stamped, stamped := Stamped(), [MARK, {"stamp": stamped.stamp}, NEEDS_ANNOTATION]),
    (Any, UserList([IPv4Address(1)]), ["0.0.0.1"]),
    (Price, Price(cents=5), ["taskq:plain", {"cents": 500}, 1]),
    (Basket, FILLED, ["taskq:plain", {"lines": [{"cents": 500}]}, 1]),
    (Tags, Tags(tags="a,b"), ["taskq:plain", {"tags": ["a", "b"]}, 1]),
    (Doubled, Doubled(1), ["taskq:plain", {"count": 2}, 1]),
    (Charge | Refund, Refund(cents=1), ["taskq:plain", {"cents": 1}, 0]),
    (Event, Event(data=b"\xff"), [MARK, {"data": "/w=="}, IS_INCOMPLETE]),
    (list[int], array("i", [1]), [1]),
    (list[Charge], [CardCharge(cents=1)], ["taskq:plain", [{"cents": 1}], 2]),
    (Invoice, Invoice("soon", 1), ["taskq:plain", {"_due": "soon", "price": "1", "parts": []}, 1]),
    (date, NOW, [MARK, NOW.isoformat(), NEEDS_ANNOTATION]),
    (datetime, DAY, [MARK, str(DAY), NEEDS_ANNOTATION]),
    (Charge.__base__, Charge(cents=1), ["taskq:plain", {"cents": 1}, 1]),
    (Any, SimpleNamespace(id=1), {"id": 1}),
    (bytes, "text", ["taskq:plain", "text", 1]),
    (None, Pen(Dog()), [MARK, {"animal": {"weight": None}}, IS_INCOMPLETE]),
    (Any, {1: {2}, DAY: b"a"}, {"1": [2], str(DAY): "YQ=="}),
    ("Missing", Charge(cents=1), [MARK, {"cents": 1}, NEEDS_ANNOTATION]),
    (dict[str, int], Labelled(), [MARK, {"ann": 20}, NEEDS_ANNOTATION]),
]


@pytest.mark.parametrize(("annotation", "value", "data"), RESULTS, ids=range(len(RESULTS)))
def test_a_result_that_can_be_written_is_stored_with_one_warning(annotation, value, data, caplog):
    assert CODECS["json"].decode_result(returning(annotation, value).result) == data
    assert caplog.text.count("It is stored as plain data") == 1


def test_a_result_may_be_any_sequence():
    assert returning(Sequence[date], (DAY,)).result == b'["2030-01-02"]'


@pytest.mark.parametrize(
    "annotation",
    [Days, Annotated[list[date], "days"], NewType("Week", list[date]), Sequence[date | Exception]],
)
def test_a_batch_knows_its_members_through_aliases(annotation):
    task, _ = echo(annotation)
    shape = App().task(name="f", batch=2)(task.function).rules.types.shape((str,))
    assert shape.read(["2030-01-02"], {}) == ([DAY], {})
    assert shape.read_result(shape.write_result(DAY, CODECS["json"].flaw)) == DAY


class Upload(pydantic.BaseModel):
    card: Annotated[str, pydantic.PlainSerializer(lambda _: "")] = ""
    source: Path | str = Path()
    data: bytes = b""
    weights: Annotated[list[float], pydantic.AfterValidator(lambda v: [x / sum(v) for x in v])] = []


def test_a_result_that_its_model_cannot_write_still_passes_its_serializers():
    assert b"4242" not in returning(Upload, Upload(card="4242", data=b"\xff")).result


def test_text_does_not_arrive_as_another_path():
    with pytest.raises(TypeError, match=r"source is a str, but would arrive as a \w*Path"):
        echo(Upload)[0].spec(Upload(source="s3://bucket/key/"))


def test_rounding_is_no_change():
    assert b"0.333" in echo(Upload)[0].spec(Upload(weights=[0.1, 0.2, 0.3])).payload

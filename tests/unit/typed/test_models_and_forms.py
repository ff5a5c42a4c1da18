"""Models, forms and unpacked arguments arrive whole, or the error has a remedy that works."""

import json
import math
from base64 import b64encode
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any, TypedDict, Unpack
from uuid import UUID, uuid4

import pydantic
import pytest
from django.utils.datastructures import MultiValueDict
from starlette.datastructures import FormData
from werkzeug.datastructures import MultiDict

from taskq import App, Encrypted
from taskq.functions.function import run
from taskq.typed.shape import using_old_conversions
from tests.unit.typed.test_typed_calls import echo, travel
from tests.unit.typed.test_unannotated_values import DAY, NONE, PRICE, Line, Plan, read, stored


class Update(pydantic.BaseModel):
    name: str | None = None
    email: str | None = pydantic.Field(None, alias="eMail")
    is_active: bool = True


@dataclass
class Wrapped:
    update: Update


class Request(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)
    update: Update
    listed: list[Update] = []
    by_number: dict[int, Update] = {}
    wrapped: Wrapped | None = None


RENAME = Update(name="Ann")
PARTIAL = [
    RENAME,
    Update(eMail=None, is_active=True),
    Request(update=RENAME),
    Request(
        update=RENAME, listed=[Update(), RENAME], by_number={1: RENAME}, wrapped=Wrapped(RENAME)
    ),
    pydantic.RootModel[list[Update]]([RENAME]),
]


@pytest.mark.parametrize("model", PARTIAL, ids=range(len(PARTIAL)))
def test_the_unset_fields_of_a_model_arrive_unset(model):
    for arrived in travel(type(model), model):
        assert arrived == model
        assert arrived.model_dump(exclude_unset=True) == model.model_dump(exclude_unset=True)


def test_with_msgpack_an_argument_keeps_its_unset_fields_and_a_result_its_values():
    argument, result = travel(Update, RENAME, "msgpack")
    assert argument.model_fields_set == {"name"}
    assert result.model_dump() == RENAME.model_dump()


def test_unset_fields_change_neither_the_data_nor_the_unique_key():
    task, _ = echo(Update)
    spec = task.options(unique=True).spec(RENAME)
    with using_old_conversions():
        old_spec = task.options(unique=True).spec(RENAME)
    assert json.loads(spec.payload) == json.loads(old_spec.payload)
    assert spec.unique == old_spec.unique


class Order(TypedDict):
    item: str


class Item(pydantic.BaseModel):
    item: str


@dataclass
class Choice:
    item: str


@pytest.mark.parametrize("annotation", [NONE, Any, dict, dict[str, str], Order, Item, Choice])
@pytest.mark.parametrize("kind", [MultiDict, FormData])
def test_a_form_with_a_repeated_key_is_refused(annotation, kind):
    with pytest.raises(TypeError, match=r"several values|cannot carry"):
        echo(annotation)[0].spec(kind([("item", "tea"), ("item", "jam")]))


@pytest.mark.parametrize("annotation", [NONE, Any])
def test_a_result_with_a_repeated_key_is_never_returned(annotation):
    packed = stored(annotation, [MultiValueDict({"item": ["tea", "jam"]})])
    with pytest.raises(TypeError, match="could not be stored whole"):
        read(annotation, packed)


def test_a_form_without_a_repeated_key_arrives_as_a_dict():
    assert travel(NONE, MultiValueDict({"item": ["tea"]})) == [{"item": "tea"}] * 2


class Message[T](pydantic.BaseModel):
    body: T


@pytest.mark.parametrize("body", [PRICE, [DAY], Line(PRICE)], ids=range(3))
def test_a_generic_model_needs_its_parameter_for_a_value_that_is_not_plain(body):
    with pytest.raises(TypeError, match="parameter of a generic class"):
        echo(Message)[0].spec(Message(body=body))


@pytest.mark.parametrize(
    ("annotation", "body", "wanted"),
    [(Message[Decimal], PRICE, PRICE), (Message[Any], PRICE, "9.90"), (Message, 7, 7)],
    ids=range(3),
)
def test_a_generic_model_converts_by_its_parameter(annotation, body, wanted):
    assert travel(annotation, Message(body=body))[0].body == wanted


def test_the_error_for_a_date_in_the_dict_of_a_model_names_an_annotation_that_works():
    bare = pydantic.create_model("Event", data=dict)
    with pytest.raises(TypeError, match=r"dict\[str, Any\]"):
        echo(bare)[0].spec(bare(data={"at": DAY}))
    plain = pydantic.create_model("Event", data=dict[str, Any])
    assert travel(plain, plain(data={"at": DAY}))[0].data == {"at": "2030-01-02"}


class Scope(TypedDict, total=False):
    order: UUID
    plan: Plan


def test_unpack_converts_each_argument():
    received = []

    def grant(*limits: *tuple[date, Plan], **scope: Unpack[Scope]):
        received.extend([limits, scope])

    task = App().task(name="grant")(grant)
    scope = {"order": UUID(int=5), "plan": Plan.FREE}
    spec = task.spec(DAY, Plan.FREE, **scope)
    assert run(grant, spec.payload, spec.headers, None, task.rules).ok
    assert received == [(DAY, Plan.FREE), scope]
    with pytest.raises(TypeError, match="argument order is an int"):
        task.spec(order=5)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_the_error_of_a_submit_omits_the_keys_of_a_secret_argument(is_encrypted):
    def remind(due: dict[str, date]): ...

    app = App(codec=Encrypted([b64encode(bytes(range(32))).decode()]) if is_encrypted else "json")
    task = app.task(name="remind", hide_args=not is_encrypted)(remind)
    with pytest.raises(TypeError, match=r"argument due\[\.\.\.\] is None"):
        task.spec({"ann@example.org": None})


class Archive(pydantic.BaseModel):
    content: bytes


class Base64Archive(Archive, ser_json_bytes="base64", val_json_bytes="base64"): ...


BINARY = b"PK\x03\xff"


def test_the_error_for_binary_bytes_in_a_model_names_a_setting_that_works():
    with pytest.raises(TypeError, match=r"value\.content .*ser_json_bytes.*val_json_bytes"):
        echo(Archive)[0].spec(Archive(content=BINARY))
    archive = Base64Archive(content=BINARY)
    assert travel(Base64Archive, archive) == [archive, archive]


@pytest.mark.parametrize("annotation", [NONE, Archive])
def test_a_result_with_binary_bytes_in_a_model_is_read_only_as_plain_data(annotation, caplog):
    packed = stored(annotation, Archive(content=BINARY))
    assert "ser_json_bytes" in caplog.text
    for reader in (annotation, Archive):
        with pytest.raises(TypeError, match="annotate the result as Any"):
            read(reader, packed)
    assert read(Any, packed) == {"content": "UEsD/w=="}


class Row:
    def __str__(self):
        return "Ann"


@pytest.mark.parametrize(("value", "remedy"), [({1}, "to a list"), (Row(), "its id")], ids=range(2))
def test_the_error_for_an_argument_without_a_form_as_data_says_what_to_send(value, remedy):
    with pytest.raises(TypeError, match=remedy):
        echo(NONE)[0].spec(value)


@pytest.mark.parametrize(
    ("value", "remedy"), [(math.nan, "None in place of nan"), (Row(), "its id")], ids=range(2)
)
def test_the_error_for_a_result_without_a_form_as_data_says_what_to_return(value, remedy):
    with pytest.raises(TypeError, match=remedy):
        read(NONE, stored(NONE, {"mean": value}))

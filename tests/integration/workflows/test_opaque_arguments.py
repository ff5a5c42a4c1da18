"""Calls of one name must differ in more than objects that a replay cannot compare."""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from functools import partial

import pytest

import taskq
from tests.integration.workflows.conftest import deploy, error_of, state_of


class Customer:
    def __init__(self, number, paid):
        self.number = number
        self._paid = paid

    def pay(self, amount=0):
        self._paid.append(self.number)


@dataclass
class Invoice:
    customer: Customer


PAYMENTS = {
    "argument": lambda customer: taskq.step("pay", Customer.pay, customer),
    "keyword": lambda customer: taskq.step("pay", lambda to: to.pay(), to=customer),
    "closure": lambda customer: taskq.step("pay", lambda: customer.pay(5)),
    "partial": lambda customer: taskq.step("pay", partial(Customer.pay, customer)),
    "method": lambda customer: taskq.step("pay", customer.pay, 5),
    "list": lambda customer: taskq.step("pay", lambda batch: batch[0].pay(), [customer]),
    "field": lambda customer: taskq.step("pay", lambda it: it.customer.pay(), Invoice(customer)),
}


@pytest.mark.parametrize("how", PAYMENTS)
def test_a_loop_over_objects_stops_before_its_second_call(app, work, how):
    paid = []

    @app.workflow
    def payouts():
        for number in (1, 2):
            PAYMENTS[how](Customer(number, paid))

    handle = payouts.submit()
    work()
    assert "only in an object of the class Customer" in error_of(handle)
    assert paid == [1]


def test_parallel_steps_over_objects_stop(app, work):
    @app.workflow
    async def payouts():
        customers = [Customer(number, []) for number in (1, 2)]
        await asyncio.gather(*(taskq.step_async("pay", customer.pay) for customer in customers))

    handle = payouts.submit()
    work()
    assert "Customer" in error_of(handle)


def test_the_rows_of_sqlite_stop_a_loop(app, work):
    @app.workflow
    def payouts():
        with closing(sqlite3.connect(":memory:")) as database:
            database.row_factory = sqlite3.Row
            for row in database.execute("VALUES (1), (2)"):
                taskq.step("pay", len, row)

    handle = payouts.submit()
    work()
    assert "class Row" in error_of(handle)


def test_the_expired_rows_of_sqlalchemy_stop_a_loop(app, work):
    sqlalchemy = pytest.importorskip("sqlalchemy")
    orm = pytest.importorskip("sqlalchemy.orm")

    class User(orm.declarative_base()):
        __tablename__ = "users"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    @app.workflow
    def payouts():
        engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool)
        with engine.connect() as connection, orm.Session(connection) as session:
            User.metadata.create_all(connection)
            users = [User(id=1), User(id=2)]
            session.add_all(users)
            session.commit()
            for user in users:
                taskq.step("pay", bool, user)

    handle = payouts.submit()
    work()
    assert "class User" in error_of(handle)


def test_a_stopped_loop_continues_with_unchecked_arguments(app, work):
    paid = []

    def pay_all(step):
        for number in (1, 2, 3):
            step("pay", Customer(number, paid).pay)

    handle = app.workflow(name="payouts")(lambda: pay_all(taskq.step)).submit()
    work()
    deploy(app, "payouts")(lambda: pay_all(taskq.step.options(check_arguments=False)))
    app.client.redrive([handle.id])
    work()
    assert state_of(handle) == "COMPLETED"
    assert paid == [1, 2, 3]


def test_a_history_that_already_has_such_calls_continues(app, broker):
    paid = []

    def pay_all(step):
        for number in (1, 2, 3):
            step("pay", Customer(number, paid).pay)
            if number == 2:
                taskq.sleep("pause", 1)

    unchecked = taskq.step.options(check_arguments=False)  # It stores the same steps as 0.6.0.
    handle = app.workflow(name="payouts")(lambda: pay_all(unchecked)).submit()
    broker.run(app)
    deploy(app, "payouts")(lambda: pay_all(taskq.step))
    broker.advance(1)
    broker.run(app)
    assert state_of(handle) == "COMPLETED"
    assert paid == [1, 2, 3]


class Mailer:
    def __init__(self):
        self.sent_count = 0

    def send(self, *_):
        self.sent_count += 1


class Session:
    def __init__(self, serial_number):
        self.serial_number = serial_number

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass


RIGHT_CALLS = {
    "an id too": lambda mailer, turn: taskq.step("do", mailer.send, Customer(turn, []), turn),
    "own names": lambda _, turn: taskq.step(f"do {turn}", Customer(turn, []).pay),
    "one object that changes": lambda mailer, _: taskq.step("do", Mailer.send, mailer),
    "new objects that are alike": lambda *_: taskq.step("do", Mailer().send, "hello"),
    "a row that is read again": lambda *_: taskq.step("do", bool, Customer(1, [])),
    "new sessions": lambda _, turn: taskq.step("do", bool, Session(turn)),
    "exceptions": lambda _, turn: taskq.step("do", str, ImportError(name=str(turn))),
    "classes": lambda _, turn: taskq.step("do", str, (Mailer, Session, Customer)[turn]),
}


@pytest.mark.parametrize("how", RIGHT_CALLS)
def test_objects_that_do_not_tell_calls_apart_are_accepted(app, work, how):
    @app.workflow
    def rounds():
        mailer = Mailer()
        for turn in range(3):
            RIGHT_CALLS[how](mailer, turn)

    handle = rounds.submit()
    work()
    assert state_of(handle) == "COMPLETED"


def test_the_handles_of_children_are_accepted(app, work):
    double = app.task(name="double")(lambda number: 2 * number)

    @app.workflow
    def rounds():
        return [taskq.step("note", bool, double.submit(number)) for number in (1, 2)]

    handle = rounds.submit()
    work()
    assert handle.result(0) == [True, True]

"""A Flask application whose task adds up a CSV file. `taskq worker expenses:app` runs the task."""

import csv
import io
from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import date
from decimal import Decimal, InvalidOperation
from uuid import UUID

import flask
from flask.typing import ResponseReturnValue

import taskq

app = taskq.App(queue="expenses", timeout=5)
views = flask.Blueprint("reports", __name__)


@dataclass
class Report:
    """The sum of each category."""

    currency: str
    totals: dict[str, Decimal]


@app.task(run_timeout=60)
def add_up(table: str, since: date) -> Report:
    """Adds up the rows "day,category,amount" from a day on."""
    totals: dict[str, Decimal] = {}
    for number, row in enumerate(csv.reader(io.StringIO(table)), 1):
        try:
            day, category, amount = row
            if date.fromisoformat(day) >= since:
                totals[category] = totals.get(category, Decimal(0)) + Decimal(amount)
        except ValueError, InvalidOperation:
            raise taskq.NoRetry(f"line {number} is not day,category,amount") from None
    return Report(flask.render_template_string("{{ config.CURRENCY }}"), totals)


@views.post("/reports")
def order_report() -> ResponseReturnValue:
    try:
        since = date.fromisoformat(flask.request.args.get("since", date.min.isoformat()))
    except ValueError:
        return {"error": "since must be a day, such as 2026-03-01"}, 400
    return {"id": add_up.submit(flask.request.get_data(as_text=True), since).id}, 202


@views.get("/reports/<uuid:task_id>")
def show_report(task_id: UUID) -> ResponseReturnValue:
    try:
        return asdict(app.handle(task_id).result(timeout=2))
    except TimeoutError:
        return {"id": task_id}, 202
    except taskq.TaskError as error:
        return {"error": str(error).partition("\n")[0]}, 422
    except taskq.NotFound:
        return {"error": "no such report"}, 404


@views.errorhandler(taskq.TaskqError)
def cluster_is_away(_: taskq.TaskqError) -> ResponseReturnValue:
    return {"error": "try again later"}, 503, {"Retry-After": "5"}


def create_web() -> flask.Flask:
    made = flask.Flask(__name__)
    made.config.from_mapping(CURRENCY="EUR", MAX_CONTENT_LENGTH=100_000)
    made.config.from_prefixed_env()
    made.register_blueprint(views)
    return made


web = create_web()


@app.around_run
def in_flask(_: taskq.TaskContext, call_next: Callable[[], object]) -> object:
    with web.app_context():
        return call_next()

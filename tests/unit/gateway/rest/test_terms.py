"""The options of a task in the body of a request."""

from cluster.gateway.rest.documents import read_command
from cluster.gateway.rest.openapi import schema_of_request
from taskq.client.submitting.options import OPTIONS
from taskq.messages.flow import NewTask
from taskq.messages.schedules import PutSchedule


def test_a_submit_takes_every_option_by_its_name_in_python():
    properties = schema_of_request(NewTask, {"queue": "q"}, {})["properties"]
    assert properties.keys() >= OPTIONS.keys()
    assert properties["debounce_max"]["description"] == OPTIONS["debounce_max"].meaning


def test_both_names_of_an_option_mean_the_same():
    date, fixed = "2030-01-01T00:00:00Z", {"queue": "q"}
    task = read_command(NewTask, {"run_timeout": 5, "at": date}, fixed)
    assert task == read_command(NewTask, {"timeout": 5, "run_at": date}, fixed)
    assert read_command(PutSchedule, {"run_timeout": 5}, {**fixed, "name": "s"}).timeout_ms == 5_000

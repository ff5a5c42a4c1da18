"""A task that expires between its retries reports its last error."""

import pytest

import taskq

REASON = "TTL ended before a worker took it again; attempt 1 ended with ConnectionError: 503"


@pytest.fixture
def charge(app):
    @app.task(max_retries=5, backoff=60, ttl=5)
    def charge():
        raise ConnectionError("503")

    return charge


def test_the_handle_of_an_expired_task_reports_its_last_error(app, broker, charge):
    handle = charge.submit()
    broker.run(app)
    broker.advance(6)
    with pytest.raises(taskq.TaskExpired, match=REASON):
        handle.result(0)


def test_a_workflow_receives_the_last_error_of_its_expired_child(app, broker, charge):
    @app.workflow
    def order():
        try:
            return charge.submit().result()
        except taskq.TaskExpired as error:
            return error.message

    handle = order.submit()
    broker.run(app)
    broker.advance(6)
    broker.run(app)
    assert handle.result(0).startswith(REASON)

"""The command line counts steps and gives run times as the web UI does."""

import re

import taskq as library


def test_status_shows_a_retried_step_once_with_its_attempts(broker, taskq):
    with library.App(broker.url) as app:

        @app.workflow(max_retries=0)
        def ship():
            library.step("charge", int)
            library.step.options(max_retries=3, backoff=1)("label", lambda: 1 / 0)

        handle = ship.submit()
        for _ in range(4):
            broker.run(app)
            broker.advance(10)
    shown = taskq("status", str(handle.id)).stdout
    assert "Steps (2;" in shown
    (row,) = re.findall("[├└] label.*", shown)
    assert "failed" in row
    assert "(4 attempts)" in row


def test_names_gives_a_range_for_a_median_that_is_uncertain(broker, taskq):
    client = broker.client()
    worker = client.worker()
    for secs in [1.1] * 5 + [2.4] * 5:
        client.submit("reports", name="report")
        (task,) = worker.claim(["reports"])
        broker.advance(secs)
        worker.complete(task)
    assert "1.1 s to 2.22 s" in taskq("names").stdout

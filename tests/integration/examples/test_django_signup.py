"""examples/django_signup, with Django's own server."""

import json
import re

import httpx
import pytest

import taskq
from tests.integration.examples.conftest import Example


@pytest.mark.slow
def test_a_new_user_gets_mails_from_the_newest_code(example: Example) -> None:
    example.run(example.command("python manage.py migrate"))
    example.up()
    worker = example.start(example.command("python manage.py taskq_worker"))
    server = example.start("python -u manage.py runserver --noreload 127.0.0.1:0")
    worker.printed("Tasks: signup.tasks.send_mail")
    tasks = example.folder / "signup/tasks.py"
    tasks.write_text(tasks.read_text().replace("Hello", "Howdy"))
    worker.printed("Worker stopped")
    server.printed("Quit the server")
    (address,) = re.findall(r"http://127\.0\.0\.1:\d+", server.log)

    ann = {"name": "ann", "email": "ann@example.org"}
    made, twice = (httpx.post(f"{address}/users", data=ann, timeout=30) for _ in range(2))
    assert (made.status_code, twice.status_code) == (201, 400)
    with taskq.Client(example.url) as client:
        assert json.loads(client.result(made.json()["welcome"], timeout=30))["return_value"]
        assert [str(task.id) for task in client.tasks(state="scheduled")] == [made.json()["tips"]]
    (mail,) = (example.folder / "mails").iterdir()
    assert "Howdy, ann." in mail.read_text()
    worker.stop()

"""examples/chat in a browser, on three nodes, through a reload and killed processes."""

import re
import signal
import subprocess
import sys

import pytest

import taskq
from chaos.ports import free_port
from tests.integration.examples.conftest import Example
from tests.integration.gateway.page.looking import PROGRAM, chromium

# The model stops in the middle of its advice for as long as the file `hold` exists.
HELD = """
import asyncio, os, scripted
from chat import app

async def respond(*arguments):
    async for piece in scripted.respond(*arguments):
        while piece == "first, " and os.path.exists("hold"):
            await asyncio.sleep(0.02)
        yield piece

scripted.WORD_SECONDS, scripted.ADVICE = 0, "Warm the pot first, then pour."
scripted.scripted_model.stream_function = respond
"""
HALF, WHOLE = "Warm the pot", "Warm the pot first, then pour."


@pytest.mark.slow
@pytest.mark.skipif(PROGRAM is None, reason="no chromium: apt-get install chromium")
def test_a_conversation_outlasts_everything(example: Example) -> None:
    from playwright.sync_api import expect

    def say(text: str) -> None:
        page.get_by_label("Message").fill(text)
        page.get_by_role("button", name="Send").click()

    def shows(*texts: str) -> None:
        expect(page.locator("#transcript p")).to_have_text(list(texts), timeout=30_000)

    (example.folder / "held.py").write_text(HELD)
    (hold := example.folder / "hold").touch()
    up, port = example.up(), free_port()
    work = example.command("taskq worker").replace("chat:", "held:")
    worker = example.start(work)
    serve = example.command("uvicorn").replace("8000", str(port))
    server = example.start(serve)
    with chromium() as browser, taskq.Client(example.url) as client:
        page = browser.new_page()
        server.printed("Uvicorn running")
        page.goto(f"http://127.0.0.1:{port}")
        say("Tea?")
        shows("Tea?", HALF)
        page.reload()
        shows("Tea?", HALF)
        page.get_by_role("button", name="Stop").click()
        page.locator("#stop").wait_for(state="hidden")

        say("Go on.")
        shows("Tea?", HALF, "Stopped", "Go on.", HALF)
        server.stop(-signal.SIGTERM)  # uvicorn raises the signal again when it is done
        assert "Traceback" not in server.log
        server = example.start(serve)
        worker.kill()
        hold.unlink()
        worker = example.start(work)
        up.kill_leader(client)
        shows(*(earlier := ("Tea?", HALF, "Stopped", "Go on.", WHOLE)))

        say("Refund order 17.")
        page.get_by_text("Waiting for your approval").wait_for()
        page.reload()
        page.get_by_text('refund {"order":17}').wait_for()
        assert "Refunding" not in worker.log
        page.get_by_role("button", name="Approve").click()
        offer = "I can refund order 17 once you approve it."
        shows(*earlier, "Refund order 17.", offer, "Done. Your money is on its way.")
        expect(page.get_by_role("button")).to_have_text(["Send"], timeout=30_000)
    assert re.findall(r"Refunding order (\d+)", worker.log) == ["17"]
    assert "Traceback" not in worker.log + server.log


HASTY = """
import logging, os, uuid, scripted
from taskq.testing import Broker

logging.basicConfig(level="INFO")
scripted.WORD_SECONDS = 0
with Broker() as broker:
    os.environ["TASKQ_URL"] = broker.url
    from chat import app, conversation, decided, pending, said

    said.send(chat := conversation.spec(uuid.uuid4()), "Refund order 17.", start=True)
    broker.run(app)
    decided(pending.get(chat).id).send(chat, True)
    for text in ("Thanks.", "Refund order 18."):
        said.send(chat, text)
        broker.run(app)
    assert pending.get(chat).args == {"order": 18}
"""


@pytest.mark.slow
def test_a_message_right_after_an_approval_does_not_stop_the_tool(example: Example) -> None:
    command = [sys.executable, "-c", HASTY]
    done = subprocess.run(command, cwd=example.folder, capture_output=True, text=True, check=False)
    assert "Traceback" not in done.stderr
    assert (done.returncode, re.findall(r"Refunding order (\d+)", done.stderr)) == (0, ["17"])


FAILING = """
import os, uuid, scripted
from taskq.testing import Broker

scripted.WORD_SECONDS = 0
with Broker() as broker:
    os.environ["TASKQ_URL"] = broker.url
    from chat import app, conversation, decided, log, pending, said

    log.info = lambda *_: 1 / 0
    said.send(chat := conversation.spec(uuid.uuid4()), "Refund order 17.", start=True)
    broker.run(app)
    decided(pending.get(chat).id).send(chat, True)
    for _ in range(10):
        broker.run(app)
        broker.advance(60)
    handle = app.handle(app.client.steps.holder(chat.queue, chat.unique))
    handle.cancel(force=True)
    print(*handle.stream(timeout=0), sep="")
"""


@pytest.mark.slow
def test_the_model_hears_of_a_tool_that_has_failed(example: Example) -> None:
    command = [sys.executable, "-c", FAILING]
    done = subprocess.run(command, cwd=example.folder, capture_output=True, text=True, check=False)
    assert "The refund has failed" in done.stdout, done.stdout + done.stderr

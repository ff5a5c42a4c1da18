"""The web side of the chat. It keeps no state, so you can restart it or run several."""

from pathlib import Path
from typing import Annotated
from uuid import UUID

from chat import busy, conversation, decided, pending, said, stopped
from fastapi import Body, FastAPI, Header, Request
from fastapi.responses import FileResponse, JSONResponse, StreamingResponse

import taskq

api = FastAPI()


@api.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@api.get("/chats/{chat}/events")
async def events(
    chat: UUID, last_event_id: Annotated[str | None, Header()] = None
) -> StreamingResponse:
    body = taskq.server_sent_events(conversation.spec(chat), last_event_id, values=[busy, pending])
    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    return StreamingResponse(body, media_type="text/event-stream", headers=headers)


@api.post("/chats/{chat}/messages")
async def say(
    chat: UUID,
    text: Annotated[str, Body(min_length=1, max_length=4000)],
    key: Annotated[UUID, Body()],
) -> None:
    """Starts the conversation if there is none. A repeat with the same key counts once."""
    await said.send_async(conversation.spec(chat), text, key=str(key), start=True)


@api.post("/chats/{chat}/stop")
async def stop(chat: UUID) -> None:
    await stopped.send_async(conversation.spec(chat))


@api.post("/chats/{chat}/decisions")
async def decide(
    chat: UUID,
    call: Annotated[str, Body(pattern=r"^[\w.: -]{1,150}$")],
    approved: Annotated[bool, Body()],
) -> None:
    """Only the first decision about a call counts."""
    await decided(call).send_async(conversation.spec(chat), approved, key="first")


@api.exception_handler(taskq.TaskqError)
async def failed(_: Request, error: taskq.TaskqError) -> JSONResponse:
    status = 404 if isinstance(error, taskq.NotFound) else 503
    return JSONResponse({"detail": type(error).__name__}, status)

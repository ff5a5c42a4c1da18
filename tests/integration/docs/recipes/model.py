"""A fake language model that serves OpenAI's Responses API on loopback.

In one response, it calls its first tool for each number in the question. It then answers with the
tool's results.
"""

import json
import re
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]


@contextmanager
def serving_model(requests: list[Json], answering: threading.Lock) -> Iterator[str]:
    """Yields its URL, and appends each request to the list. Hold the lock to delay the answers."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            requests.append(request)
            response = {"id": _id("resp"), "status": "completed", "output": _output(request)}
            with answering:
                self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(response).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()


def _output(request: Json) -> list[Json]:
    question, *rest = request["input"]
    if results := [one["output"] for one in rest if one["type"] == "function_call_output"]:
        text = {"type": "output_text", "text": " ".join(results), "annotations": []}
        message = {"type": "message", "role": "assistant", "status": "completed"}
        return [{**message, "id": _id("msg"), "content": [text]}]
    call = {"type": "function_call", "name": request["tools"][0]["name"]}
    return [{"type": "reasoning", "id": _id("rs"), "summary": []}] + [
        {**call, "id": _id("fc"), "call_id": _id("call"), "arguments": f'{{"order": {number}}}'}
        for number in re.findall(r"\d+", question["content"])
    ]


def _id(kind: str) -> str:
    return f"{kind}_{uuid.uuid4().hex}"

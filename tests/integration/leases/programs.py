"""Runs a worker, a kombu consumer or a gRPC client, so that tests can compare their leases.

    python programs.py KIND ADDRESS PORT

Like a webhook delivery, each task connects to PORT, and succeeds when it gets a response. A task
that is asked to stop closes its connection. Each program runs two tasks at once from the queue
KIND, and handles SIGTERM in its own way.
"""

import asyncio
import logging
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

import taskq

KIND = sys.argv[1]
ADDRESS = sys.argv[2]
PORT = int(sys.argv[3])
LEASE_SECS = 4


class Run(threading.Thread):
    def __init__(self, succeed: Any) -> None:
        super().__init__(daemon=True)
        self._succeed = succeed
        self._socket = socket.create_connection(("127.0.0.1", PORT))
        self.start()

    def run(self) -> None:
        if self._socket.recv(100):
            self._succeed()

    def hang_up(self) -> None:
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)


async def run_task() -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", PORT)
    try:
        await reader.read(100)
    finally:
        writer.close()


def worker() -> None:
    options = {"concurrency": 2, "heartbeat_interval": LEASE_SECS / 2, "lease": LEASE_SECS}
    taskq.Worker(ADDRESS, run_task, KIND, name=KIND, **options).run()


def celery() -> None:
    from kombu import Connection, Queue

    import taskq.contrib.celery  # noqa: F401

    runs: list[Run] = []
    stopping = threading.Event()

    class HangUp(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if "was lost" in record.getMessage():
                runs[0].hang_up()

    logging.getLogger("taskq.celery").addHandler(HangUp())
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with Connection(f"{ADDRESS}?lease={LEASE_SECS}") as connection:
        consumer = connection.Consumer(
            Queue(KIND), on_message=lambda message: runs.append(Run(message.ack)), prefetch_count=2
        )
        with consumer:
            while not stopping.is_set():
                with suppress(TimeoutError):
                    connection.drain_events(timeout=0.05)
        logging.getLogger(KIND).info("Stopping")
        for run in runs:
            run.join()


def grpc() -> None:
    import grpc

    from cluster.gateway.grpc.messages import class_of

    request = class_of("WorkRequest")
    steps = SimpleQueue[Any]()
    runs: dict[int, Run] = {}

    def succeed(task: Any) -> None:
        result = {"task_id": task.task_id, "token": task.token, "ok": True}
        steps.put(request(result=result))

    signal.signal(signal.SIGTERM, lambda *_: steps.put(None))
    steps.put(request(begin={"queues": [KIND], "name": KIND, "lease_ms": LEASE_SECS * 1000}))
    steps.put(request(credits=2))
    work = grpc.insecure_channel(ADDRESS).stream_stream(
        "/taskq.v1.Taskq/Work", request.SerializeToString, class_of("WorkEvent").FromString
    )
    key = [("authorization", f"Bearer {os.environ['TASKQ_API_KEY']}")]
    for event in work(iter(steps.get, None), metadata=key):
        if event.HasField("task"):
            runs[event.task.token] = Run(lambda task=event.task: succeed(task))
        elif event.HasField("stop"):
            runs[event.stop.token].hang_up()
    logging.getLogger(KIND).info("Stopping")


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    {"worker": worker, "celery": celery, "grpc": grpc}[KIND]()

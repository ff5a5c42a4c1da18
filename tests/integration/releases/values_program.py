"""Sends generated values to a worker and back, with whichever taskq is first on the path.

    python -m tests.integration.releases.values_program FIRST END

It uses only names that every release has, and prints what became of each value as JSON.
"""

import asyncio
import functools
import json
import logging
import sys
from random import Random

import msgpack

import taskq
from taskq.testing import Broker
from tests.unit.typed.generated import case


def bare(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def wrapping(function):
    return functools.wraps(function)(bare(function))


def unreadable(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return functools.partial(function, *args, **kwargs)()

    return wrapper


def define(app, seed, annotation, value, seen):
    """A task that takes the value, and one that returns it."""

    def take(value):
        seen["argument"] |= {"came": repr(value), "equal": value == sent}

    def give():
        return sent

    sent = value
    random = Random(f"task {seed}")
    take.__annotations__ = {"value": annotation}
    give.__annotations__ = {"return": annotation}
    codec = random.choice(["json", "msgpack"])
    decorate = random.choice([bare, wrapping, unreadable, *[lambda function: function] * 5])
    seen["case"] = f"{decorate.__name__} {codec} {annotation!r}: {value!r}"
    return [
        app.task(name=f"{function.__name__}{seed}", codec=codec, max_retries=0)(decorate(function))
        for function in (take, give)
    ]


def without_notes(packed, codec):
    """The bytes as a release would have written them. Old marks are kept."""
    if codec == "msgpack":
        return msgpack.packb(msgpack.unpackb(packed, strict_map_key=False))
    is_marked = packed[-5:].startswith(b"\t \t")
    return packed if is_marked else packed.rstrip()


def travel(app, take, give, value, seen):
    codec = seen["case"].split()[1]
    try:
        payload = without_notes(take.spec(value).payload, codec)
        take.submit(value).result(timeout=60)
        seen["argument"]["bytes"] = repr(payload)
    except Exception as error:  # noqa: BLE001 - it is the outcome
        seen["argument"]["error"] = str(error)
    try:
        handle = give.submit()
        came = handle.result(timeout=60)
        stored = without_notes(app.client.result(handle.id), codec)
        seen["result"] = {"came": repr(came), "equal": came == value, "bytes": repr(stored)}
    except Exception as error:  # noqa: BLE001 - it is the outcome
        seen["result"]["error"] = str(error)


async def main(app, seeds):
    outcomes = {}
    journeys = []
    for seed in seeds:
        if found := case(seed, is_loose=True):
            seen = outcomes[seed] = {"argument": {}, "result": {}, "sent": repr(found[1])}
            journeys.append((*define(app, seed, *found, seen), found[1], seen))
    worker = app.worker(executor="thread")
    serving = asyncio.create_task(worker.serve())
    await asyncio.gather(*(asyncio.to_thread(travel, app, *journey) for journey in journeys))
    worker.stop()
    await serving
    json.dump({"package": taskq.__file__, "outcomes": outcomes}, sys.stdout)


if __name__ == "__main__":
    logging.disable()
    with Broker() as broker, taskq.App(broker.url) as made:
        asyncio.run(main(made, range(*map(int, sys.argv[1:]))))

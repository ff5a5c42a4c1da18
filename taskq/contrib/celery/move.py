"""Moves waiting and delayed tasks of Celery from one broker to another.

    python -m taskq.contrib.celery.move -A shop redis://localhost taskq://q1,q2,q3

A task is removed from the source only when the target has it. If the program is killed, nothing is
lost, and the task that was on its way may be in both.
"""

from __future__ import annotations

import json
import shlex
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any

import click
from celery import Celery
from celery.app.utils import find_app
from kombu.exceptions import KombuError

from taskq.client.blocking import Client
from taskq.commands import DescribeTask
from taskq.contrib.celery.envelope import HEADER, unpack
from taskq.errors import ErrorCode, RequestRefused, TaskqError
from taskq.limits import FRAME_SIZE_MAX

# What a message keeps. Other properties belong to the broker that had it.
_PROPERTIES = ("correlation_id", "reply_to", "delivery_mode")

# A message, and what removes it from the source.
Found = Iterator[tuple[Any, Callable[[], Any]]]


def move_queue(source: Any, target: Any, queue: Any, stop: threading.Event) -> int:
    """Moves what a queue holds now between two of kombu's connections; returns how many."""
    producer, count, too_large = target.Producer(), 0, []
    queue(producer.channel).declare()
    # Delayed tasks first: one that becomes ready meanwhile is found among the others.
    for message, remove in chain(_delayed(source, queue), _ready(source, queue)):
        try:
            _publish(producer, message, queue.name)
        except RequestRefused as error:
            if error.code != ErrorCode.PAYLOAD_TOO_LARGE:
                raise
            task = f"{message.headers.get('task')} {message.headers.get('id')}"
            click.echo(f"{task} stays in the queue {queue.name}: {error}", err=True)
            too_large.append(message)
        else:
            remove()
            count += 1
        if stop.is_set():
            break
    for message in too_large:  # only now, or they would be read again
        if message.delivery_tag:
            message.requeue()
    return count


def _publish(producer: Any, message: Any, queue: str) -> None:
    properties = message.properties
    headers = dict(message.headers)
    # kombu has unpacked the body, unless that failed.
    compression = None if message.errors else headers.pop("compression", None)
    producer.publish(
        message.body,
        exchange="",
        routing_key=queue,
        headers=headers,
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        compression=compression,
        priority=properties.get("priority") or 0,
        **{name: properties[name] for name in _PROPERTIES if properties.get(name)},
    )


def _ready(source: Any, queue: Any) -> Found:
    bound = queue(source.default_channel)
    for _ in range(bound.queue_declare().message_count):
        if (message := bound.get(no_ack=False)) is None:
            return
        yield message, message.ack


def _delayed(source: Any, queue: Any) -> Found:
    """Only taskq keeps delayed tasks apart. They cannot be claimed: they are read and cancelled."""
    if source.transport.driver_type != "taskq":
        return
    location, channel = source.transport.session.location, source.default_channel
    with Client(location.url) as client:
        for task in client.tasks(queue=location.name(queue.name), state="scheduled"):
            payload = client.call(DescribeTask(task.id.bytes, FRAME_SIZE_MAX // 2)).payload
            if HEADER in task.headers and len(payload or b"") == task.size:
                fields = unpack(payload)
                fields["properties"]["delivery_tag"] = 0
                yield channel.Message(fields, channel=channel), partial(client.cancel, task.id)


def _left(source: Any, queues: list[Any]) -> int:
    """Tasks that the source still has: new ones, and those that workers hold."""
    kind = source.transport.driver_type
    if kind == "taskq":
        location = source.transport.session.location
        source.default_channel.close()  # waits for its acknowledgements
        names = {location.name(queue.name) for queue in queues}
        with Client(location.url) as client:
            found = [queue for queue in client.queues() if queue.name in names]
        return sum(queue.ready + queue.scheduled + queue.retrying + queue.leased for queue in found)
    channel = source.default_channel
    held = 0
    if kind == "redis":  # kombu puts its prefix only before the commands that it uses itself
        held = channel.client.hlen(channel.global_keyprefix + channel.unacked_key)
        if held:
            advice = "Stop them, or add --unacked if they were killed."
            click.echo(f"Workers hold {held} of the tasks. {advice}", err=True)
    return int(held + sum(queue(channel).queue_declare().message_count for queue in queues))


def _other_queues(source: Any, queues: list[Any]) -> list[str]:
    """Further queues that have tasks; they may be another app's. RabbitMQ lists none."""
    kind, names = source.transport.driver_type, {queue.name for queue in queues}
    if kind == "taskq":
        location = source.transport.session.location
        with Client(location.url) as client:
            waiting = {
                task.queue.removeprefix(location.prefix)
                for queue in client.queues()
                if queue.name.startswith(location.prefix)
                for state in ("ready", "scheduled")
                for task in client.tasks(queue=queue.name, state=state, limit=1)
                if task.headers.get(HEADER)
            }
        return sorted(waiting - names)
    if kind != "redis":
        return []
    channel = source.default_channel
    with channel.conn_or_acquire() as client:
        prefix = channel.global_keyprefix + channel.keyprefix_queue % ""
        exchanges = [key.decode().removeprefix(prefix) for key in client.scan_iter(f"{prefix}*")]
    # Events and remote control have queues, too.
    own = [one for one in exchanges if not one.endswith((".pidbox", "celeryev"))]
    bound = {row[-1] for exchange in own for row in channel.get_table(exchange)}
    return sorted(name for name in bound - names if channel._size(name))


def _restore_unacknowledged(source: Any) -> None:
    """Redis would keep the tasks of killed workers until its visibility time-out."""
    if source.transport.driver_type != "redis":
        raise click.UsageError("--unacked applies only to Redis; other brokers requeue such tasks")
    channel = source.default_channel
    channel.qos.visibility_timeout = 0
    channel.qos.restore_visible(num=1 << 31, interval=1)


def _queues(app: Any, names: tuple[str, ...]) -> list[Any]:
    """Those named, or all that the app declares or sends a task to."""
    if names:
        return [app.amqp.queues[name] for text in names for name in text.split(",") if name]
    app.loader.import_default_modules()
    for name, task in app.tasks.items():
        # Routing enters the queues that it meets.
        app.amqp.router.route({"queue": getattr(task, "queue", None)}, name, task_type=task)
    return [queue for queue in app.amqp.queues.values() if not queue.auto_delete]


@click.command()
@click.argument("source_url", metavar="SOURCE")
@click.argument("target_url", metavar="TARGET")
@click.option("-A", "--app", "app_name", help="The Celery app, for its queues and broker options.")
@click.option("-Q", "--queues", "names", multiple=True, help="Default: all queues of the app.")
@click.option("--unacked", is_flag=True, help="From Redis, also take what killed workers held.")
@click.option("--json", "as_json", is_flag=True, help="Print the counts as JSON.")
def main(
    source_url: str,
    target_url: str,
    app_name: str | None,
    names: tuple[str, ...],
    unacked: bool,
    as_json: bool,
) -> None:
    """Moves Celery's waiting and delayed tasks from the broker SOURCE to the broker TARGET.

    Stop the workers of SOURCE first. The exit code is 1 if SOURCE still has tasks afterwards.
    """
    if source_url == target_url or "://" not in source_url or "://" not in target_url:
        raise click.UsageError("SOURCE and TARGET must be the URLs of two brokers")
    try:
        app = Celery() if app_name is None else find_app(app_name)
        queues = _queues(app, names)
        options = {"confirm_publish": True}  # RabbitMQ confirms only if asked
        source = app.connection_for_write(source_url)
        target = app.connection_for_write(target_url, transport_options=options)
    except (ImportError, AttributeError, KeyError, ValueError) as error:
        raise click.UsageError(str(error)) from None
    errors: tuple[type[Exception], ...] = (KombuError, TaskqError, OSError, ValueError)
    errors += source.recoverable_connection_errors + target.recoverable_connection_errors
    stop = threading.Event()
    moved: dict[str, int] = {}
    try:
        with source, target:
            source.connect()
            target.connect()
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda *_: stop.set())
            if unacked:
                _restore_unacknowledged(source)
            for queue in queues:
                moved[queue.name] = 0 if stop.is_set() else move_queue(source, target, queue, stop)
                if not as_json:
                    click.echo(f"{queue.name}: {moved[queue.name]} moved")
            left = _left(source, queues)
            # Only a hint: the move has succeeded, even if the source forbids a listing.
            with suppress(*errors, *source.channel_errors):
                if not names and (others := _other_queues(source, queues)):
                    advice = f"To move them, add -Q {shlex.quote(','.join(others))}"
                    click.echo(f"Other queues have tasks, too. {advice}", err=True)
    except errors as error:
        raise click.ClickException(
            f"{error}\nNo task was lost. Run the command again to continue."
        ) from None
    click.echo(json.dumps({"moved": moved, "left": left}) if as_json else f"Left: {left}")
    raise SystemExit(130 if stop.is_set() else int(left > 0))


if __name__ == "__main__":
    main()

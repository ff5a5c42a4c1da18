"""Moves waiting and delayed tasks of Celery from one broker to another.

    python -m taskq.contrib.celery.move -A shop redis://localhost taskq://q1,q2,q3

A task is removed from the source only after the target has stored it. If the program is killed, no
task is lost, but the task that was being moved may be in both brokers.
"""

import json
import shlex
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

import click
from celery import Celery
from celery.app.utils import find_app
from kombu.exceptions import KombuError

from taskq.client.blocking import Client
from taskq.commands import DescribeTask
from taskq.contrib.celery.envelope import HEADER, unpack
from taskq.errors import ErrorCode, RequestRefused, TaskqError
from taskq.limits import FRAME_SIZE_MAX

if TYPE_CHECKING:
    from kombu import Connection, Message, Producer, Queue

# The message properties that are copied. The others are specific to the source broker.
_PROPERTIES = ("correlation_id", "reply_to", "delivery_mode")

# Yields each message together with a function that removes it from the source.
Messages = Iterator[tuple["Message", Callable[[], object]]]


def move_queue(source: Connection, target: Connection, queue: Queue, stop: threading.Event) -> int:
    """Moves the current messages of a queue, and returns how many were moved.

    `source` and `target` are kombu connections, and `queue` is a `kombu.Queue`. Setting `stop` ends
    the move after the current message.
    """
    producer = target.Producer()
    count = 0
    too_large = []
    queue(producer.channel).declare()
    # Move delayed tasks first. If one becomes due meanwhile, it is moved with the ready tasks.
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
    # Requeue these messages last, so that the loop above does not read them again.
    for message in too_large:
        if message.delivery_tag:  # a delayed task has the tag 0, and is still in its queue
            message.requeue()
    return count


def _publish(producer: Producer, message: Message, queue: str) -> None:
    properties = message.properties
    headers = dict(message.headers)
    if message.errors:
        # kombu could not decompress the body, so copy the body and the headers unchanged.
        compression = None
    else:
        # kombu decompresses a body on receipt, so ask the producer to compress it again.
        compression = headers.pop("compression", None)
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


def _ready(source: Connection, queue: Queue) -> Messages:
    """Yields the messages that are ready for a consumer."""
    bound = queue(source.default_channel)
    for _ in range(bound.queue_declare().message_count):
        if (message := bound.get(no_ack=False)) is None:
            return
        yield message, message.ack


def _delayed(source: Connection, queue: Queue) -> Messages:
    """Yields the delayed tasks of a taskq queue. Other brokers do not store those separately.

    A delayed task cannot be consumed yet. It is read with a query, and removed by cancelling it.
    """
    if source.transport.driver_type != "taskq":
        return
    location = source.transport.session.location
    channel = source.default_channel
    with Client(location.url) as client:
        for task in client.tasks(queue=location.name(queue.name), state="scheduled"):
            payload_size_max = FRAME_SIZE_MAX // 2  # the most that a query can return
            payload = client.call(DescribeTask(task.id.bytes, payload_size_max)).payload
            is_complete = len(payload or b"") == task.size
            is_from_celery = HEADER in task.headers
            if is_from_celery and is_complete:
                fields = unpack(payload)
                fields["properties"]["delivery_tag"] = 0  # 0 means that it was never delivered
                yield channel.Message(fields, channel=channel), partial(client.cancel, task.id)


def _count_remaining(source: Connection, queues: list[Queue]) -> int:
    """Counts the tasks that remain in the source, such as new tasks and those held by workers."""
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
    if kind == "redis":
        # Count the unacknowledged tasks. kombu does not add its key prefix to HLEN commands, so the
        # prefix is added here.
        held = channel.client.hlen(channel.global_keyprefix + channel.unacked_key)
        if held:
            advice = "Stop them, or add --unacked if they were killed."
            click.echo(f"Workers hold {held} of the tasks. {advice}", err=True)
    return int(held + sum(queue(channel).queue_declare().message_count for queue in queues))


def _other_queues(source: Connection, queues: list[Queue]) -> list[str]:
    """Returns the names of the source's queues that have tasks and are not in `queues`.

    They may belong to another app. The result is empty for RabbitMQ, whose queues kombu cannot
    list.
    """
    kind = source.transport.driver_type
    names = {queue.name for queue in queues}
    if kind == "taskq":
        location = source.transport.session.location
        waiting = set()
        with Client(location.url) as client:
            for queue in client.queues():
                if not queue.name.startswith(location.prefix):
                    continue
                for state in ("ready", "scheduled"):
                    for task in client.tasks(queue=queue.name, state=state, limit=1):
                        if task.headers.get(HEADER):  # Celery sent the task
                            waiting.add(task.queue.removeprefix(location.prefix))
        return sorted(waiting - names)
    if kind != "redis":
        return []
    channel = source.default_channel
    with channel.conn_or_acquire() as client:
        # kombu stores an exchange's bindings under the Redis key `keyprefix_queue % exchange`.
        # An empty exchange name gives the prefix that all those keys share.
        prefix = channel.global_keyprefix + channel.keyprefix_queue % ""
        exchanges = [key.decode().removeprefix(prefix) for key in client.scan_iter(f"{prefix}*")]
    # Skip the exchanges for remote control and events.
    task_exchanges = [name for name in exchanges if not name.endswith((".pidbox", "celeryev"))]
    # Each row is a binding, whose last field is the name of the queue.
    bound = {row[-1] for exchange in task_exchanges for row in channel.get_table(exchange)}
    return sorted(name for name in bound - names if channel._size(name))


def _restore_unacknowledged(source: Connection) -> None:
    """Requeues the tasks that killed workers held, without waiting for the visibility timeout."""
    if source.transport.driver_type != "redis":
        raise click.UsageError("--unacked applies only to Redis; other brokers requeue such tasks")
    channel = source.default_channel
    channel.qos.visibility_timeout = 0
    channel.qos.restore_visible(num=1 << 31, interval=1)  # `num` is effectively unlimited


def _queues(app: Celery, names: tuple[str, ...]) -> list[Queue]:
    """Returns the named queues. The default is all queues that the app declares or routes to."""
    if names:
        return [app.amqp.queues[name] for text in names for name in text.split(",") if name]
    app.loader.import_default_modules()
    for name, task in app.tasks.items():
        # Routing a task adds its queue to `app.amqp.queues`.
        app.amqp.router.route({"queue": getattr(task, "queue", None)}, name, task_type=task)
    return [queue for queue in app.amqp.queues.values() if not queue.auto_delete]


@click.command()
@click.argument("source_url", metavar="SOURCE")
@click.argument("target_url", metavar="TARGET")
@click.option("-A", "--app", "app_name", help="The Celery app, for its queues and broker options.")
@click.option(
    "-Q",
    "--queues",
    "names",
    multiple=True,
    help="The queues to move. Default: all queues of the app.",
)
@click.option(
    "--unacked", is_flag=True, help="Also move the tasks that killed workers held (Redis only)."
)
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
            left = _count_remaining(source, queues)
            # Listing the other queues only produces a hint, so an error must not fail the move.
            with suppress(*errors, *source.channel_errors):
                others = [] if names else _other_queues(source, queues)
                if others:
                    advice = f"To move them, add -Q {shlex.quote(','.join(others))}"
                    click.echo(f"Other queues have tasks, too. {advice}", err=True)
    except errors as error:
        raise click.ClickException(
            f"{error}\nNo task was lost. Run the command again to continue."
        ) from None
    click.echo(json.dumps({"moved": moved, "left": left}) if as_json else f"Left: {left}")
    if stop.is_set():
        raise SystemExit(130)  # the shell's exit code for an interrupted command
    raise SystemExit(1 if left > 0 else 0)


if __name__ == "__main__":
    main()

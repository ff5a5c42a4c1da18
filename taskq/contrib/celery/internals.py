"""Inspects and patches the private parts of Celery and kombu that this package depends on.

A new release of either library may rename those parts. `check` detects that at import time, which
is better than an `AttributeError` in the middle of a task.

Each patched function gets the attribute `knows_taskq`, so that it is not patched twice.
"""

import logging
import sys
import threading
import traceback
from functools import wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import celery
import kombu
import kombu.pools
from celery.exceptions import TimeLimitExceeded
from celery.signals import worker_ready

from taskq.contrib.celery.location import SCHEMES, masked

if TYPE_CHECKING:
    from celery.worker.request import Request

# The private names that this package uses, by module. `.ci/celery` runs the tests with the oldest
# and the newest supported Celery.
_USED = {
    "celery.backends.base": (
        "KeyValueStoreBackend._ensure_not_eager",
        "KeyValueStoreBackend._get_result_meta",
        "KeyValueStoreBackend._store_result",
    ),
    "celery.result": ("AsyncResult._cache", "AsyncResult._maybe_set_cache", "AsyncResult._parents"),
    "celery.utils.functional": ("_regen",),
    "kombu.connection": ("Connection.alt", "Connection.cycle", "Connection.declared_entities"),
    "kombu.pools": ("ProducerPool.prepare",),
    "kombu.transport.virtual": ("Channel._purge", "Channel._size"),
}
# The private names that are used only in workers. Other processes do not load these modules.
_USED_BY_WORKERS = {
    "celery.worker.consumer": ("Gossip.compatible_transports", "Mingle.compatible_transports"),
    "celery.worker.request": ("Request._already_cancelled", "Request._context", "Request._payload"),
    "celery.worker.state": (
        "active_requests",
        "requests",
        "reserved_requests",
        "should_stop",
        "should_terminate",
        "task_ready",
    ),
}

# Set if this process is a worker with a prefork pool.
_has_pool_processes = threading.Event()
# The connections that running tasks have taken from their own app's producer pool.
_connections_of_apps: WeakSet[kombu.Connection] = WeakSet()
_log = logging.getLogger("taskq.celery")


def check() -> None:
    """Raises `ImportError` if Celery or kombu lacks a private name that this package uses."""
    loaded = {name: used for name, used in _USED_BY_WORKERS.items() if _is_loaded(name)}
    missing = [
        f"{module}.{name}"
        for module, names in {**_USED, **loaded}.items()
        for name in names
        if not _has(module, name)
    ]
    if missing:
        raise ImportError(
            f"taskq does not work with Celery {celery.__version__} and kombu {kombu.__version__}:"
            f" it needs {', '.join(missing)}. Upgrade taskq, or install 'celery>=5.5,<5.8'."
        )


def _is_loaded(name: str) -> bool:
    """Returns whether a module has been imported completely."""
    spec = getattr(sys.modules.get(name), "__spec__", None)
    return spec is not None and not getattr(spec, "_initializing", False)


def _has(module: str, name: str) -> bool:
    """Returns whether a module defines `name`, which may have the form "Class.attribute"."""
    try:
        found: Any = import_module(module)
    except ImportError:
        return False
    owner, _, attribute = name.rpartition(".")
    if owner:
        found = getattr(found, owner, None)
        if found is None:
            return False
    # Instance attributes are not on the class, so also search the names that `__init__` uses.
    constructor_code = getattr(found.__init__, "__code__", None)
    set_by_constructor = getattr(constructor_code, "co_names", ())
    return hasattr(found, attribute) or attribute in set_by_constructor


def is_worker() -> bool:
    """Returns whether this process is a Celery worker or one of its pool processes."""
    return "celery.worker.consumer" in sys.modules


def is_service() -> bool:
    """Returns whether this process is a background service: a worker or Celery beat."""
    return is_worker() or "celery.apps.beat" in sys.modules


def is_stopping() -> bool:
    """Returns whether this process is a worker that is shutting down."""
    state = sys.modules.get("celery.worker.state")
    # During a shutdown, one of these variables holds the exit code, which may be 0.
    codes = getattr(state, "should_stop", None), getattr(state, "should_terminate", None)
    return any(code is not None and code is not False for code in codes)


def _note_pool(sender: Any, **_: object) -> None:
    """Records whether the worker has a prefork pool. Receives the signal `worker_ready`."""
    prefork = sys.modules.get("celery.concurrency.prefork")
    if prefork is not None and isinstance(sender.pool, prefork.TaskPool):
        _has_pool_processes.set()


def may_hold_ack(task_name: str) -> bool:
    """Returns whether a task's acknowledgement may be delayed, to be sent in a batch.

    The task must have `acks_late`, and the worker must have a prefork pool. With other pools, the
    next task could block or kill the process that holds the acknowledgement.
    """
    if not task_name or not _has_pool_processes.is_set():
        return False
    return bool(getattr(celery.current_app.tasks.get(task_name), "acks_late", False))


def reserved_count() -> int:
    """Returns the number of tasks that this worker has received but not started."""
    state = sys.modules["celery.worker.state"]
    return max(0, len(state.reserved_requests) - len(state.active_requests))


def begin_warm_shutdown() -> None:
    """Makes a worker finish its tasks and exit with code 0, as after SIGTERM.

    Does nothing if this process is not a worker.
    """
    state: Any = sys.modules.get("celery.worker.state")
    if state is not None and not is_stopping():
        state.should_stop = 0  # the exit code; Celery treats any number as a request to stop


def allow_mingle_and_gossip(driver_type: str) -> None:
    """Enables Celery's mingle and gossip features for a transport.

    Celery uses them only with transports that it knows to support fanout. Without mingle, a new
    worker would not learn which tasks are revoked.
    """
    consumer = sys.modules.get("celery.worker.consumer")
    for name in ("Mingle", "Gossip"):
        if (step := getattr(consumer, name, None)) is not None:
            step.compatible_transports = {*step.compatible_transports, driver_type}


def requeue_timeouts_in_outages() -> None:
    """Patches Celery to requeue a task that reaches its hard time limit during an outage.

    While the cluster is unreachable, a task blocks when it sends a retry, a result or the rest of
    its chain. At the time limit, Celery would kill and acknowledge the task, so the unsent messages
    would be lost.

    Only tasks with `acks_late` are requeued. A task with a custom `on_timeout` is left alone,
    because that handler may send the task again itself.
    """
    request_class = import_module("celery.worker.request").Request
    original_on_failure = request_class.on_failure
    original_on_timeout = request_class.on_timeout
    if hasattr(original_on_failure, "knows_taskq"):
        return

    @wraps(original_on_failure)
    def on_failure(request: Request, exc_info: Any, *arguments: Any, **options: Any) -> Any:
        # Celery sets `return_ok` if the task itself raised the error. Otherwise the error comes
        # from the pool, which enforces hard time limits.
        is_reported_by_pool = _has_pool_processes.is_set() and not options.get("return_ok")
        if is_reported_by_pool:
            has_default_handler = type(request).on_timeout is request_class.on_timeout
            may_requeue = has_default_handler and exc_info.type is TimeLimitExceeded
            if may_requeue and _requeue_in_outage(request):
                return None
        return original_on_failure(request, exc_info, *arguments, **options)

    @wraps(original_on_timeout)
    def on_timeout(request: Request, soft: bool, timeout: float) -> None:
        if not soft and hasattr(request, "taskq_requeued"):
            return  # `on_failure` has already handled this hard timeout by requeuing the task.
        original_on_timeout(request, soft, timeout)

    on_failure.__dict__["knows_taskq"] = True
    request_class.on_failure = on_failure
    request_class.on_timeout = on_timeout


def _requeue_in_outage(request: Request) -> bool:
    """Requeues a request if the cluster is unreachable. Returns whether it has been requeued."""
    # Only taskq's channels have the method `is_cut_off`, which detects an outage.
    is_cut_off = getattr(request.message.channel, "is_cut_off", None)
    # A task without `acks_late` was acknowledged when it started, so it cannot be requeued.
    if not request.acknowledged and is_cut_off and is_cut_off():
        _log.warning("%s has timed out in an outage, and will run again.", request.humaninfo())
        # `task_ready` removes the request from Celery's list of running tasks.
        sys.modules["celery.worker.state"].task_ready(request)
        request.reject(requeue=True)
        request.taskq_requeued = True
    return hasattr(request, "taskq_requeued")


def note_connections_of_apps() -> None:
    """Patches kombu's producer pools to record their connections for `is_connection_of_app`."""
    prepare = kombu.pools.ProducerPool.prepare
    if hasattr(prepare, "knows_taskq"):
        return

    @wraps(prepare)
    def prepare_and_note(pool: kombu.pools.ProducerPool, *arguments: Any, **options: Any) -> Any:
        producer = prepare(pool, *arguments, **options)
        task = celery.current_task if is_worker() else None
        if task and pool is task.app.producer_pool:
            _connections_of_apps.add(producer.connection)
        return producer

    prepare_and_note.__dict__["knows_taskq"] = True
    kombu.pools.ProducerPool.prepare = prepare_and_note


def is_connection_of_app(connection: kombu.Connection) -> bool:
    """Returns whether a running task has taken this connection from its app's producer pool.

    Such a connection carries retries, the rest of a chain, and calls of `delay()`. The result is
    False for a connection that a task has opened itself.
    """
    return connection in _connections_of_apps


def skip_repeated_declarations() -> None:
    """Patches kombu's producers to return early if a queue is already declared on taskq.

    Celery declares the queue of each task that it sends. If retries are enabled, kombu copies the
    queue object twice before it checks its cache of declarations. The patch checks the cache first.
    """
    declare = kombu.Producer.maybe_declare
    if hasattr(declare, "knows_taskq"):
        return

    @wraps(declare)
    def maybe_declare(
        producer: kombu.Producer,
        entity: kombu.Queue | kombu.Exchange,
        *arguments: Any,
        **options: Any,
    ) -> Any:
        transport = getattr(producer.channel, "connection", None) if entity else None
        if getattr(transport, "driver_type", "") == "taskq" and _is_declared(entity, transport):
            return False
        return declare(producer, entity, *arguments, **options)

    maybe_declare.__dict__["knows_taskq"] = True
    kombu.Producer.maybe_declare = maybe_declare


def _is_declared(entity: kombu.Queue | kombu.Exchange, transport: Any) -> bool:
    declared = () if transport.client is None else transport.client.declared_entities
    return bool(entity.can_cache_declaration) and hash(entity) in declared


def mask_urls_in_reports() -> None:
    """Patches `celery report` and `celery inspect conf` to hide the API key in a taskq URL.

    Celery's own masking is not enough. Before Celery 5.7, it fails on a URL with several ports. In
    all versions, it hides a key only if a colon precedes the key.
    """
    reports = import_module("celery.app.utils")
    for name in ("maybe_sanitize_url", "sanitize_url"):
        sanitize = getattr(reports, name, None)
        if sanitize is not None and not hasattr(sanitize, "knows_taskq"):
            setattr(reports, name, _wrap_sanitizer(sanitize))


def _wrap_sanitizer(sanitize: Any) -> Any:
    """Wraps one of Celery's URL sanitizers, so that it also masks taskq URLs."""

    @wraps(sanitize)
    def sanitized(url: object, *arguments: Any, **options: Any) -> Any:
        if isinstance(url, str) and url.startswith(SCHEMES):
            return masked(url)
        return sanitize(url, *arguments, **options)

    sanitized.__dict__["knows_taskq"] = True
    return sanitized


def is_sent_to_fanout(name: str) -> bool:
    """Returns whether the current `send_task` call treats the exchange `name` as a fanout.

    Celery neither declares the exchange of a broadcast nor passes its type to the transport. This
    function therefore finds `send_task` on the stack, and inspects its route and its app's queues.
    """
    for frame, _ in traceback.walk_stack(None):
        if frame.f_code.co_qualname == "Celery.send_task":
            app = frame.f_locals["self"]
            route = frame.f_locals["options"]
            queues = [route.get("queue"), *app.amqp.queues.values()]
            exchanges = [route.get("exchange")]
            exchanges.extend(getattr(queue, "exchange", None) for queue in queues)
            kinds = {
                exchange.type
                for exchange in exchanges
                if exchange and getattr(exchange, "name", None) == name
            }
            return "fanout" in {route.get("exchange_type"), *kinds}
    return False


check()
mask_urls_in_reports()
note_connections_of_apps()
skip_repeated_declarations()
worker_ready.connect(_note_pool)

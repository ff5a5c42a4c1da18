"""Begins and ends spans, and carries their context in the headers of tasks.

Imported only after the program has configured a tracer provider, as are all that import it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256
from importlib import metadata

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import (
    Link,
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
)
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from opentelemetry.util.types import AttributeValue

from taskq.telemetry import attributes
from taskq.telemetry.trace_context import TRACEPARENT


def _version() -> str:
    try:
        return metadata.version("taskq-cluster")
    except metadata.PackageNotFoundError:  # run from its sources
        return ""


SCOPE = "taskq", _version()
_tracer = trace.get_tracer(*SCOPE)
# Only the trace context: baggage may be large or private, and headers go onto the nodes' disks.
_propagator = TraceContextTextMapPropagator()

# Links of one span: SDKs drop what exceeds this number.
LINK_COUNT_MAX = 128


def begin(
    name: str,
    queue: str | None,
    kind: SpanKind,
    more: Mapping[str, AttributeValue],
    links: Sequence[Link] = (),
    *,
    parent: Context | None = None,
    start_ns: int | None = None,
) -> Span:
    """The span of an operation. `parent`: default the context of the caller."""
    return _tracer.start_span(
        attributes.span_name(name, queue),
        context=parent,
        kind=kind,
        attributes={**attributes.operation(name, queue), **more},
        links=links,
        start_time=start_ns,
    )


def begin_inner(
    name: str,
    more: Mapping[str, AttributeValue],
    parent: Context | None = None,
    start_ns: int | None = None,
) -> Span:
    """A span that is no operation of messaging."""
    return _tracer.start_span(attributes.cut(name), parent, attributes=more, start_time=start_ns)


def within_workflow(task_id: bytes, headers: Mapping[str, str]) -> Context:
    """The parent of all runs and waits of a workflow: its submit. If that had no context, one is
    made of the task's id, so that it is the same in every worker."""
    parent = context_in(headers)
    if parent is None:
        digest = sha256(task_id).digest()
        trace_id, span_id = int.from_bytes(digest[:16]), int.from_bytes(digest[16:24])
        # Asked as for a new trace. A sampler that goes by the parent would never be asked.
        sampler = getattr(trace.get_tracer_provider(), "sampler", None)
        is_sampled = (
            sampler is None
            or sampler.should_sample(Context(), trace_id, "workflow").decision.is_sampled()
        )
        flags = TraceFlags.SAMPLED if is_sampled else TraceFlags.DEFAULT
        parent = SpanContext(trace_id, span_id, is_remote=True, trace_flags=TraceFlags(flags))
    return trace.set_span_in_context(NonRecordingSpan(parent), Context())


def fail_with(span: Span, error_type: str, text: str, details: str) -> None:
    """Marks a span as failed by an exception. `details`: its traceback."""
    line = text.partition("\n")[0]
    fail(span, error_type, line)
    span.add_event(
        "exception",
        {
            "exception.type": error_type,
            "exception.message": attributes.cut(line),
            "exception.stacktrace": attributes.cut_front(details, attributes.TRACEBACK_LENGTH_MAX),
        },
    )


def fail(span: Span, error_type: str, text: str) -> None:
    """Marks a span as failed."""
    span.set_attribute(attributes.ERROR_TYPE, error_type)
    span.set_status(Status(StatusCode.ERROR, attributes.cut(text)))


def context_in(headers: Mapping[str, str]) -> SpanContext | None:
    """The context in which a task was submitted, if its headers have one."""
    if TRACEPARENT not in headers:
        return None
    context = _propagator.extract(headers, Context())
    found = trace.get_current_span(context).get_span_context()
    return found if found.is_valid else None


def link_to(headers: Mapping[str, str], more: Mapping[str, AttributeValue]) -> list[Link]:
    """A link to the context in which a task was submitted; none if its headers have no context."""
    context = context_in(headers)
    return [] if context is None else [Link(context, more)]


def headers_of(span: Span) -> dict[str, str]:
    """The context of a span as headers of a task."""
    carrier: dict[str, str] = {}
    _propagator.inject(carrier, trace.set_span_in_context(span, Context()))
    return carrier

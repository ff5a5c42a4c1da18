"""Starts OpenTelemetry spans, and propagates their context through the headers of tasks.

This module needs the optional `opentelemetry` library. It is imported only after the program has
configured a tracer provider.
"""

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
    except metadata.PackageNotFoundError:  # taskq is running from a source checkout.
        return ""


# The name and version of the instrumentation scope.
SCOPE = "taskq", _version()
_tracer = trace.get_tracer(*SCOPE)
# Baggage is not propagated. It may be large or private, and nodes store task headers on disk.
_propagator = TraceContextTextMapPropagator()

# The maximum number of links per span. OpenTelemetry's SDKs drop any links beyond this number.
LINK_COUNT_MAX = 128


def begin(
    name: str,
    queue: str | None,
    kind: SpanKind,
    extra_attributes: Mapping[str, AttributeValue],
    links: Sequence[Link] = (),
    *,
    parent: Context | None = None,
    start_ns: int | None = None,
) -> Span:
    """Starts the span for a messaging operation. `parent` defaults to the current context."""
    return _tracer.start_span(
        attributes.span_name(name, queue),
        context=parent,
        kind=kind,
        attributes={**attributes.operation(name, queue), **extra_attributes},
        links=links,
        start_time=start_ns,
    )


def begin_inner(
    name: str,
    extra_attributes: Mapping[str, AttributeValue],
    parent: Context | None = None,
    start_ns: int | None = None,
) -> Span:
    """Starts an internal span, such as that of a workflow step, without messaging attributes."""
    return _tracer.start_span(
        attributes.cut(name), parent, attributes=extra_attributes, start_time=start_ns
    )


def within_workflow(task_id: bytes, headers: Mapping[str, str]) -> Context:
    """Returns the parent context for all the spans of a workflow's runs and waits.

    Normally this is the context in which the workflow was submitted. If the submit was not traced,
    a context is derived from the task id, so that every worker uses the same trace.
    """
    parent = context_in(headers)
    if parent is None:
        digest = sha256(task_id).digest()
        trace_id = int.from_bytes(digest[:16])
        span_id = int.from_bytes(digest[16:24])
        # Make the sampling decision here, as for a new trace. Later, a parent-based sampler will
        # just copy the decision from this artificial parent.
        sampler = getattr(trace.get_tracer_provider(), "sampler", None)
        if sampler is None:
            is_sampled = True
        else:
            sampling = sampler.should_sample(Context(), trace_id, "workflow")
            is_sampled = sampling.decision.is_sampled()
        flags = TraceFlags.SAMPLED if is_sampled else TraceFlags.DEFAULT
        parent = SpanContext(trace_id, span_id, is_remote=True, trace_flags=TraceFlags(flags))
    return trace.set_span_in_context(NonRecordingSpan(parent), Context())


def fail_with(span: Span, error_type: str, text: str, details: str) -> None:
    """Marks a span as failed, and adds an exception event with `details` as the traceback."""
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
    """Returns the span context in a task's headers, or None if there is no valid one."""
    if TRACEPARENT not in headers:
        return None
    context = _propagator.extract(headers, Context())
    span_context = trace.get_current_span(context).get_span_context()
    return span_context if span_context.is_valid else None


def link_to(
    headers: Mapping[str, str], extra_attributes: Mapping[str, AttributeValue]
) -> list[Link]:
    """Returns a list with a link to the span context in a task's headers, or an empty list."""
    context = context_in(headers)
    return [] if context is None else [Link(context, extra_attributes)]


def headers_of(span: Span) -> dict[str, str]:
    """Returns the task headers that carry a span's context."""
    carrier: dict[str, str] = {}
    _propagator.inject(carrier, trace.set_span_in_context(span, Context()))
    return carrier

"""Records in memory the OpenTelemetry spans and metrics that taskq emits during a test.

OpenTelemetry lets a process set its providers only once. This module patches them temporarily
instead, so that all other tests run without telemetry.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import Link

_EXPORTER = InMemorySpanExporter()
_READER = InMemoryMetricReader()
PROVIDER = TracerProvider()
PROVIDER.add_span_processor(SimpleSpanProcessor(_EXPORTER))
_METERS = MeterProvider([_READER])


class Recorded:
    """The spans that have ended since the test began, and the metrics."""

    def spans(self, name: str = "") -> list[ReadableSpan]:
        """Returns all spans, or only those with this name."""
        finished_spans = _EXPORTER.get_finished_spans()
        return [span for span in finished_spans if name in ("", span.name)]

    def span(self, name: str) -> ReadableSpan:
        """Returns the span with this name. There must be exactly one."""
        (span,) = self.spans(name)
        return span

    def metric(self, name: str) -> list[Any]:
        """Returns the data points of a metric."""
        data = _READER.get_metrics_data()
        if data is None:
            return []
        return [
            point
            for resource in data.resource_metrics
            for scope in resource.scope_metrics
            for metric in scope.metrics
            if metric.name == name
            for point in metric.data.data_points
        ]


@contextmanager
def recording() -> Iterator[Recorded]:
    """Enables OpenTelemetry during the block, and yields the recorded data."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("opentelemetry.trace._TRACER_PROVIDER", PROVIDER)
        patch.setattr("opentelemetry.metrics._internal._METER_PROVIDER", _METERS)
        _EXPORTER.clear()
        yield Recorded()


def leads_to(link: Link, span: ReadableSpan) -> bool:
    """Returns whether the link points to the span."""
    context = span.get_span_context()
    assert context is not None
    return (link.context.trace_id, link.context.span_id) == (context.trace_id, context.span_id)

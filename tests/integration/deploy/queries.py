"""Extracts the Prometheus queries of all alerts, panels and autoscalers from the manifests."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.integration.deploy.rendering import Objects

# The keywords of PromQL, which are not metrics. Functions are recognized by their parenthesis.
_KEYWORDS = {
    *("and", "or", "unless", "offset"),
    *("on", "ignoring", "by", "without", "group_left", "group_right"),
}
_LABELS = re.compile(r"\b(?:by|without|on|ignoring|group_left|group_right)\s*\([^)]*\)")
_MATCHER = re.compile(r'(\w+)\s*(=~|!~|!=|=)\s*"([^"]*)"')
# The lookbehind excludes the unit of a number, such as the "m" of "5m".
_SELECTOR = re.compile(r"(?<![\w.])([A-Za-z_:][A-Za-z0-9_:]*)\s*(?:\{([^}]*)\})?")
# Grafana's variables, and the values that replace them in tests.
_VARIABLES = {"$__rate_interval": "1m", "$namespace": "taskq"}


@dataclass(frozen=True)
class Selector:
    """A metric, and the labels that a query compares with literal values."""

    metric: str
    labels: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True)
class Query:
    """A query's `text`. `where` names the alert, the panel or the trigger that has it."""

    where: str
    text: str
    selectors: tuple[Selector, ...] = field(default=(), compare=False)


def queries(objects: Objects) -> list[Query]:
    """Returns the queries of all alerts, panels and triggers, in that order."""
    all_queries = [*_alerts(objects), *_panels(objects), *_triggers(objects)]
    return [Query(query.where, query.text, tuple(selectors(query.text))) for query in all_queries]


def runnable(text: str, namespace: str) -> str:
    """Replaces Grafana's variables in a query, so that Prometheus can run it."""
    for name, value in {**_VARIABLES, "$namespace": namespace}.items():
        text = text.replace(name, value)
    return text


def selectors(text: str) -> Iterator[Selector]:
    """Yields each metric of a query, with the labels that must equal a literal value."""
    bare = re.sub(r"\[[^\]]*\]", "", _LABELS.sub(" ", text))
    bare = re.sub(r'\{__name__="(\w+)",', r"\1{", bare)
    bare = re.sub(r',\s*"[^"]*"', "", bare)  # the strings that a function takes as arguments
    for match in _SELECTOR.finditer(bare):
        name = match[1]
        matchers = match[2] or ""
        if name in _KEYWORDS or bare[match.end(1) :].lstrip().startswith("("):
            continue
        equal = [(label, value) for label, sign, value in _MATCHER.findall(matchers) if sign == "="]
        yield Selector(name, tuple((label, value) for label, value in equal if "$" not in value))


def _alerts(objects: Objects) -> Iterator[Query]:
    for rule in objects.of("PrometheusRule"):
        for group in rule["spec"]["groups"]:
            for alert in group["rules"]:
                yield Query(f"alert {alert['alert']}", alert["expr"])


def _panels(objects: Objects) -> Iterator[Query]:
    for config_map in objects.of("ConfigMap"):
        if "grafana_dashboard" not in config_map["metadata"].get("labels", {}):
            continue
        for text in config_map["data"].values():
            for panel in json.loads(text)["panels"]:
                for target in panel.get("targets", ()):
                    yield Query(f"panel {panel['title']}", target["expr"])


def _triggers(objects: Objects) -> Iterator[Query]:
    for scaled_object in objects.of("ScaledObject"):
        for trigger in scaled_object["spec"]["triggers"]:
            yield Query(
                f"trigger of {scaled_object['metadata']['name']}", trigger["metadata"]["query"]
            )

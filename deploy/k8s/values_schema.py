"""The contents of chart/values.schema.json and chart/files/defaults.json, for `make docs`.

Names and types come from the defaults in chart/values.yaml, and the names below `config` from the
settings of a node. This file adds only what a default cannot show.
"""

from pathlib import Path
from typing import Any

import yaml

from cluster.config.model import SECRET_PATHS, keys
from taskq.limits import QUEUE_NAME_PATTERN

Schema = dict[str, Any]

CHART = Path(__file__).parent / "chart"
# Settings that the manifests depend on, or that come from other values.
SET_BY_THE_CHART = frozenset(
    {
        *("broker.port", "broker.advertise", "persistence.data_dir", "monitoring.prometheus_port"),
        *("raft.enabled", "raft.node_id", "raft.port", "raft.advertise", "raft.peers"),
        *("raft.discovery", "raft.cert_file", "raft.key_file", "raft.ca_file"),
        *("api.rest_port", "api.grpc_port", "api.enable_tls", "api.cert_file", "api.key_file"),
        *("auth.enabled", "auth.api_keys"),
        # The chart's jobs have no client certificate.
        "api.client_ca_file",
    }
)
TYPES = {bool: "boolean", int: "integer", str: "string", list: "array", dict: "object"}


def fields(properties: dict[str, Schema], **more: Any) -> Schema:
    """An object with no other fields than these."""
    return {"type": "object", "additionalProperties": False, "properties": properties, **more}


def nullable(schema: Schema) -> Schema:
    """The same schema, except that the value and all its optional fields may be null.

    Helm deletes a null only if the value has a default. With `--reuse-values`, the values of the
    last release serve as the defaults, and they lack whatever a null has deleted before.
    """
    widened = dict(schema)
    if "type" in schema:
        kinds = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
        widened["type"] = list(dict.fromkeys([*kinds, "null"]))
    if "enum" in schema:
        widened["enum"] = [*schema["enum"], None]
    if "properties" in schema:
        widened["properties"] = {
            name: field if name in schema.get("required", ()) else nullable(field)
            for name, field in schema["properties"].items()
        }
    if isinstance(schema.get("additionalProperties"), dict):
        widened["additionalProperties"] = nullable(schema["additionalProperties"])
    return widened


def entries(entry: Schema) -> Schema:
    """An object whose keys templates/checks.yaml checks. Null removes an entry."""
    return {"type": "object", "additionalProperties": entry}


def text(pattern: str) -> Schema:
    """A string that matches `pattern` as a whole."""
    return {"type": "string", "pattern": f"^({pattern})$"}


def items(item: Schema) -> Schema:
    """A list."""
    return {"type": "array", "items": item}


STRING: Schema = {"type": "string"}
OBJECT: Schema = {"type": "object"}
POSITIVE: Schema = {"type": "integer", "minimum": 1}
STRINGS: Schema = {"type": "object", "additionalProperties": {"type": ["string", "null"]}}
S3_URL = text("|s3://[^/]+(/.*)?")
DURATION = text("([0-9]+[hms])+")
# Matches the numbers from 1 to `taskq.limits.WEIGHT_MAX`.
WEIGHT_PATTERN = "[1-9][0-9]{0,2}|1000"
CLIENT = fields(
    {
        "role": {"enum": ["viewer", "producer", "worker", "admin"]},
        "queues": text(r"[-\w.:*?!\[\]]{1,200}"),
        "existingSecret": STRING,
        "existingSecretKey": STRING,
        "hash": text("sha256:[0-9a-f]{64}"),
    },
    required=["role"],
)

# By the path of a value, or by its end. The longest match counts.
RULES: dict[str, Schema] = {
    "replicas": {"type": "integer", "minimum": 1, "maximum": 9},
    "workerDefaults.replicas": {"type": "integer", "minimum": 0},
    **dict.fromkeys(("nameOverride", "fullnameOverride"), text("|[a-z]([-a-z0-9]{0,38}[a-z0-9])?")),
    "podTemplate": fields(
        {"metadata": fields({"labels": STRINGS, "annotations": STRINGS}), "spec": OBJECT}
    ),
    "tag": {"type": ["string", "number"]},  # the templates refuse a number, with advice
    **dict.fromkeys(("s3.endpoint", "prometheus.url"), text("|https?://.+")),
    "digest": text("|sha256:[0-9a-f]{64}"),
    "pullPolicy": {"enum": ["Always", "IfNotPresent", "Never"]},
    "imagePullSecrets": items(fields({"name": STRING})),
    "antiAffinity": {"enum": ["preferred", "required"]},
    "service.type": {"enum": ["ClusterIP", "NodePort", "LoadBalancer"]},
    "issuerRef": fields(
        {"name": STRING, "kind": STRING, "group": STRING},
        dependencies={"kind": ["name"], "group": ["name"]},
    ),
    "keys.clients": entries(CLIENT),
    "queues": items(text(f"{QUEUE_NAME_PATTERN}(=({WEIGHT_PATTERN}))?")),
    "size": text(r"[0-9]+(\.[0-9]+)?[MGT]i?"),
    "schedule": text(r"@.+|\S+( +\S+){4}"),
    "resources": fields({"requests": OBJECT, "limits": OBJECT, "claims": items(OBJECT)}),
    **dict.fromkeys(("backup.to", "restore.from"), S3_URL),
    **dict.fromkeys(("duration", "renewBefore", "interval"), DURATION),
    **dict.fromkeys(("podSecurityContext", "securityContext"), OBJECT),
    **dict.fromkeys(("keep", "concurrency", "maxReplicas", "tasksPerReplica"), POSITIVE),
    "timeoutSeconds": POSITIVE,
    **dict.fromkeys(("labels", "podLabels", "commonLabels", "nodeSelector", "files"), STRINGS),
    **dict.fromkeys(("annotations", "podAnnotations"), STRINGS),
}


def rule_of(path: tuple[str, ...]) -> Schema | None:
    """The entry of `RULES` for the value at `path`."""
    ends = (".".join(path[start:]) for start in range(len(path)))
    return next((RULES[end] for end in ends if end in RULES), None)


def schema_of(default: Any, path: tuple[str, ...] = ()) -> Schema:
    """The schema of the value at `path`."""
    if rule := rule_of(path):
        return rule
    if isinstance(default, dict) and default:
        return fields({name: schema_of(one, (*path, name)) for name, one in default.items()})
    kind = TYPES[type(default)]
    return {"type": kind, "minimum": 0} if kind == "integer" else {"type": kind}


def settings() -> Schema:
    """The schema of `config`. Its values are checked by the nodes."""
    groups: dict[str, dict[str, Schema]] = {}
    for path in keys():
        group, _, key = path.partition(".")
        if path not in SET_BY_THE_CHART and path not in SECRET_PATHS and group != "worker":
            groups.setdefault(group, {})[key] = {}
    return fields({group: fields(names) for group, names in groups.items()})


def values_file() -> Any:
    """The content of chart/values.yaml."""
    return yaml.safe_load((CHART / "values.yaml").read_text("utf-8"))


def defaults(value: Any, path: tuple[str, ...] = ()) -> Any:
    """What null stands for: the default, but an empty map for one whose entries users choose."""
    # `--reuse-values` from version 0.3.0 has no guard, whose resources were fixed.
    if not isinstance(value, dict) or path == ("guard", "resources"):
        return value
    return {} if rule_of(path) else {key: defaults(one, (*path, key)) for key, one in value.items()}


def schema() -> Schema:
    """The whole schema."""
    whole = schema_of(values_file())
    values = whole["properties"]
    values["config"] = settings()
    values["workers"] = entries(values["workerDefaults"])
    # Helm passes these two to a chart that is a dependency of another.
    values["global"] = OBJECT
    values["enabled"] = {"type": "boolean"}
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        **nullable(whole),
        "type": "object",
    }

"""Writes every generated file: `python -m docs.generate`. A test fails if one is out of date."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from chaos.models import page as models
from cluster.config.page import example_yaml
from deploy.k8s.values_schema import defaults, schema, values_file
from docs.generate import configuration, proto, protocol, reference, rest_routes

ROOT = Path(__file__).parents[2]

# The path of a file in the repository -> the function that returns its text.
FILES: dict[str, Callable[[], str]] = {
    "docs/protocol.md": lambda: protocol.render((ROOT / "docs/protocol.md.in").read_text("utf-8")),
    "docs/taskq.example.yaml": example_yaml,
    "docs/configuration.md": configuration.render,
    "docs/rest-routes.md": rest_routes.render,
    "docs/reference.md": reference.render,
    "cluster/gateway/grpc/taskq.proto": proto.render,
    "deploy/k8s/chart/values.schema.json": lambda: _json(schema()),
    "deploy/k8s/chart/files/defaults.json": lambda: _json(defaults(values_file())),
    "chaos/models/README.md": models.render,
}


def _json(document: object) -> str:
    return json.dumps(document, indent=1) + "\n"


if __name__ == "__main__":
    for path, render in FILES.items():
        (ROOT / path).write_text(render(), "utf-8")

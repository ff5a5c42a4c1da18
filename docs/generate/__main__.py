"""Writes every generated file: `python -m docs.generate`. A test fails if one is out of date."""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

from chaos.models import page as models
from cluster.config.page import example_yaml
from deploy.k8s.values_schema import defaults, schema, values_file
from docs.generate import api, command_line, configuration, proto, protocol, rest_routes
from docs.generate.protocol_contents import MAIN_PAGE

ROOT = Path(__file__).parents[2]

# The path of a file in the repository -> the function that returns its text.
FILES: dict[str, Callable[[], str]] = {
    **{f"docs/reference/api/{page}.md": partial(api.render, page) for page in api.PAGES},
    "docs/reference/protocol.md": partial(protocol.render, MAIN_PAGE),
    "docs/taskq.example.yaml": example_yaml,
    "docs/reference/configuration.md": configuration.render,
    "docs/reference/rest-routes.md": rest_routes.render,
    "docs/reference/command-line.md": lambda: command_line.render(
        _text("docs/reference/command-line.md")
    ),
    "cluster/gateway/grpc/taskq.proto": proto.render,
    "deploy/k8s/chart/values.schema.json": lambda: _json(schema()),
    "deploy/k8s/chart/files/defaults.json": lambda: _json(defaults(values_file())),
    "chaos/models/README.md": models.render,
}


def _text(path: str) -> str:
    return (ROOT / path).read_text("utf-8")


def _json(document: object) -> str:
    return json.dumps(document, indent=1) + "\n"


if __name__ == "__main__":
    for path, render in FILES.items():
        (ROOT / path).write_text(render(), "utf-8")

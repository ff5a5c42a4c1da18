"""Files of the chart that repeat others are up to date."""

import json
import tomllib

import yaml

from cluster.config.model import keys
from deploy.k8s.values_schema import CHART, SET_BY_THE_CHART, defaults, schema, values_file


def test_the_schema_is_that_of_the_values() -> None:
    assert json.loads((CHART / "values.schema.json").read_text()) == schema(), "run `make docs`"


def test_every_template_begins_with_the_defaults_of_the_values() -> None:
    found = json.loads((CHART / "files/defaults.json").read_text())
    assert found == defaults(values_file()), "run `make docs`"
    for path in (CHART / "templates").rglob("[!_]*.*"):
        assert path.read_text().startswith('{{- include "taskq.defaults" . -}}\n'), path


def test_the_settings_that_the_chart_keeps_for_itself_exist() -> None:
    assert set(keys()) >= SET_BY_THE_CHART


def test_the_guard_is_that_of_the_base() -> None:
    assert (CHART / "files/guard.py").read_text() == (CHART.parent / "base/guard.py").read_text()


def test_the_chart_has_the_version_of_the_project() -> None:
    version = tomllib.loads((CHART.parents[2] / "pyproject.toml").read_text())["project"]["version"]
    described = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert described["appVersion"] == version
    assert described["version"] == version.replace(".dev", "-dev")

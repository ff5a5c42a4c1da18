"""Alerts: promtool takes the rules, and they fire when they should. Queries are Prometheus' own."""

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.integration.deploy.queries import queries, runnable
from tests.integration.deploy.rendering import ROOT, Objects, no_kubectl, render

# All values as texts: 0x60 is a series of zeros here, not a number.
ALERTS = yaml.load(Path(__file__).with_name("alerts.yaml").read_text("utf-8"), yaml.BaseLoader)
PROMTOOL = shutil.which("promtool")

pytestmark = pytest.mark.skipif(
    PROMTOOL is None, reason="there is no promtool (Debian: prometheus)"
)


@pytest.fixture(scope="module")
def production() -> Objects:
    missing = no_kubectl()
    if missing:
        pytest.skip(missing)
    return render(ROOT / "overlays/production")


@pytest.fixture
def rules(production: Objects, tmp_path: Path) -> Path:
    """As Prometheus takes them."""
    path = tmp_path / "rules.yaml"
    path.write_text(yaml.safe_dump(production.one("PrometheusRule", "taskq")["spec"]))
    return path


def promtool(*words: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run([PROMTOOL, *map(str, words)], capture_output=True, text=True, timeout=20)


@pytest.mark.lengthy
def test_the_rules_are_well_formed(rules: Path) -> None:
    done = promtool("check", "rules", rules)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "28 rules found" in done.stdout


def play(rules: Path, case: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    """One case of alerts.yaml, with only the alerts that it asks for: each costs at every step."""
    asked = {one["alertname"] for one in case["alert_rule_test"]}
    groups = yaml.safe_load(rules.read_text())["groups"]
    kept = [rule for group in groups for rule in group["rules"] if rule["alert"] in asked]
    assert len(kept) == len(asked)
    rules.write_text(yaml.safe_dump({"groups": [{"name": "asked", "rules": kept}]}))
    path = rules.with_name("case.yaml")
    path.write_text(yaml.safe_dump({**ALERTS, "tests": [case]}))
    return promtool("test", "rules", path)


@pytest.mark.lengthy
@pytest.mark.parametrize("case", ALERTS["tests"], ids=lambda case: case["name"])
def test_alerts_fire_when_they_should(rules: Path, case: dict[str, Any]) -> None:
    done = play(rules, case)
    assert done.returncode == 0, done.stdout + done.stderr


def test_an_alert_that_does_not_fire_is_seen(rules: Path) -> None:
    text = rules.read_text()
    rules.write_text(text.replace("(tq_is_leader) == 0", "(tq_is_leader) == 7"))
    assert text != rules.read_text()
    firing = (
        case
        for case in ALERTS["tests"]
        for one in case["alert_rule_test"]
        if one["alertname"] == "TaskqNoLeader" and one.get("exp_alerts")
    )
    done = play(rules, next(firing))
    assert done.returncode != 0
    assert "TaskqNoLeader" in done.stdout + done.stderr


def test_every_query_is_well_formed(production: Objects, tmp_path: Path) -> None:
    """Those of panels and triggers, too: as rules, since promtool has no other door for them."""
    found = queries(production)
    records = [
        {"record": f"query:{place}", "expr": runnable(one.text, "taskq")}
        for place, one in enumerate(found)
    ]
    path = tmp_path / "queries.yaml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "queries", "rules": records}]}))
    done = promtool("check", "rules", path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{len(found)} rules found" in done.stdout

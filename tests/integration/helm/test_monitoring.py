"""The alerts, panels and triggers of a release see only its own nodes."""

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.integration.deploy.queries import queries, runnable
from tests.integration.helm.charts import NEEDS_HELM, PRODUCTION, chart, pods

pytestmark = NEEDS_HELM


def test_every_query_names_the_release() -> None:
    for query in queries(chart(PRODUCTION, "shop", "mine")):
        assert query.selectors, query.where
        for one in query.selectors:
            labels = dict(one.labels)
            assert labels.get("job", labels.get("cronjob")).startswith("shop-taskq-"), query.where
            if not query.where.startswith("panel"):
                assert labels["namespace"] == "mine", query.where


@pytest.mark.skipif(
    not shutil.which("promtool"), reason="there is no promtool (Debian: prometheus)"
)
def test_another_release_in_the_namespace_does_not_count(tmp_path: Path) -> None:
    found = queries(chart(PRODUCTION, "shop", "mine"))
    rules = [{"record": f"q{n}", "expr": runnable(one.text, "mine")} for n, one in enumerate(found)]
    (tmp_path / "all.yaml").write_text(yaml.safe_dump({"groups": [{"name": "a", "rules": rules}]}))
    ours, theirs = (f'namespace="mine",job="{name}-peers"' for name in ("shop-taskq", "taskq"))
    series = {
        f"tq_is_leader{{{ours}}}": 0,
        f"tq_is_leader{{{theirs}}}": 1,
        f'tq_queue_demand{{{ours},queue="shop-news",state="running"}}': 4,
        f'tq_queue_demand{{{theirs},queue="mail",state="running"}}': 16,
        f'tq_queue_demand{{{ours},queue="mail",state="running"}}': 32,
        f'tq_queue_demand{{{ours},queue="shop.news",state="startable"}}': 64,
    }
    texts = {one.where: one.text for one in found}
    expected = [
        (texts["alert TaskqNoLeader"], '{namespace="mine"}', 0),
        (texts["trigger of shop-taskq-worker-mail"], "{}", 96),
    ]
    case = {
        "interval": "1m",
        "input_series": [{"series": one, "values": str(value)} for one, value in series.items()],
        "promql_expr_test": [
            {"expr": text, "exp_samples": [{"labels": labels, "value": value}]}
            for text, labels, value in expected
        ],
    }
    path = tmp_path / "case.yaml"
    path.write_text(yaml.safe_dump({"rule_files": ["all.yaml"], "tests": [case]}))
    done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_worker_has_probes_only_with_a_health_port() -> None:
    workers = {"new": {"app": "shop:app", "healthPort": 8081}, "old": {"app": "shop:app"}}
    found = pods(chart({"workers": workers}))
    new, old = (found[f"Deployment/taskq-worker-{one}"]["spec"]["containers"][0] for one in workers)
    assert "--health=$(POD_IP):8081" in new["args"]
    assert "POD_IP" in [one["name"] for one in new["env"]]
    assert new["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": 8081}
    assert "readinessProbe" not in old

"""The checks that compare an upgrade with the running StatefulSet, which replaces the `lookup`."""

import json
import shutil

import pytest

from tests.integration.deploy.rendering import RenderFailed
from tests.integration.helm.charts import CHART, NEEDS_HELM, chart

pytestmark = NEEDS_HELM
LOOKUP = 'lookup "apps/v1" "StatefulSet" .Release.Namespace ""'


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """A copy of the chart that finds its own StatefulSet, with the labels of a post-renderer."""
    [nodes] = [one for one in chart({}) if one["kind"] == "StatefulSet"]
    nodes["metadata"]["annotations"] = {"meta.helm.sh/release-name": "taskq"}
    nodes["spec"]["selector"]["matchLabels"]["team"] = "shop"
    nodes["spec"]["volumeClaimTemplates"][0]["metadata"]["labels"] = {"team": "shop"}
    folder = shutil.copytree(CHART, tmp_path_factory.mktemp("installed") / "chart")
    (folder / "found.json").write_text(json.dumps({"items": [nodes]}))
    checks = folder / "templates/checks.yaml"
    text = checks.read_text().replace(LOOKUP, '.Files.Get "found.json" | fromJson')
    checks.write_text(text.replace(".Release.IsUpgrade", "true"))
    return folder


def test_labels_of_a_post_renderer_are_no_change(installed):
    assert len(list(chart({}, folder=installed))) == len(list(chart({})))


@pytest.mark.parametrize(
    "values",
    [
        {"nameOverride": "other"},
        {"fullnameOverride": "other"},
        {"persistence": {"size": "77Gi"}},
        {"persistence": {"labels": {"team": "other"}}},
        {"persistence": {"annotations": {"a": "b"}}},
    ],
)
def test_what_cannot_change_is_refused(installed, values):
    with pytest.raises(RenderFailed, match=f"{next(iter(values))} .*cannot be changed"):
        chart(values, folder=installed)

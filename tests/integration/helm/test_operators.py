"""The objects for KEDA, cert-manager and the Prometheus operator fit the schemas of their CRDs.

The schemas are the pydantic models that cloudcoil generates from the CRDs. No other test needs
them, so they get an environment of their own.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.deploy.rendering import ROOT, no_kubectl, render
from tests.integration.helm.charts import NEEDS_HELM, PRODUCTION, chart

pytestmark = [
    *NEEDS_HELM,
    pytest.mark.thorough,
    pytest.mark.timeout(600),
]

PACKAGES = [
    "cloudcoil-models-cert-manager==1.21.1.1",
    "cloudcoil-models-keda==2.20.2.1",
    "cloudcoil-models-prometheus-operator==0.93.1.1",
]
MODULES = {
    "cert-manager.io/v1": "cert_manager.v1",
    "keda.sh/v1alpha1": "keda.v1alpha1",
    "monitoring.coreos.com/v1": "prometheus_operator.v1",
}
# Prints a list with the errors of each object.
VALIDATE = """
import importlib, json, sys, pydantic
def errors(module, one):
    model = getattr(importlib.import_module("cloudcoil.models." + module), one["kind"])
    try:
        model.model_validate_json(json.dumps(one), extra="forbid", strict=True)
    except pydantic.ValidationError as error:
        return str(error)
    return ""
json.dump([errors(*pair) for pair in json.load(sys.stdin)], sys.stdout)
"""


def test_the_objects_fit_their_schemas(tmp_path: Path) -> None:
    if missing := no_kubectl():
        pytest.skip(missing)
    scaling = {"autoscaling": {"authenticationRef": "prometheus", "authModes": "bearer"}}
    https = {"monitoring": {"enable_tls": True}}
    rendered = [
        *chart({**PRODUCTION, "workerDefaults": scaling, "config": https}),
        *render(ROOT / "overlays/production"),
    ]
    objects = [one for one in rendered if one["apiVersion"] in MODULES]
    kinds = {one["kind"] for one in objects}
    assert kinds == {"Certificate", "ScaledObject", "ServiceMonitor", "PrometheusRule"}
    wrong = [{**one, "spec": {**one["spec"], "misspelt": 1}} for one in objects]

    python = tmp_path / "bin/python"
    subprocess.run([sys.executable, "-m", "venv", tmp_path], check=True)
    subprocess.run([python, "-m", "pip", "install", "-q", "--no-compile", *PACKAGES], check=True)
    asked = json.dumps([(MODULES[one["apiVersion"]], one) for one in (*objects, *wrong)])
    errors = json.loads(subprocess.check_output([python, "-c", VALIDATE], input=asked, text=True))
    assert errors[: len(objects)] == [""] * len(objects)
    assert all("misspelt" in one for one in errors[len(objects) :])

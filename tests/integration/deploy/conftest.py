"""Renders each Kustomize overlay once. Without a suitable kubectl, the tests are skipped."""

import pytest

from tests.integration.deploy.rendering import Objects, no_kubectl, overlays, render


@pytest.fixture(scope="session", params=overlays(), ids=lambda path: path.name)
def objects(request: pytest.FixtureRequest) -> Objects:
    """Provides the Kubernetes objects of each overlay in turn."""
    missing = no_kubectl()
    if missing:
        pytest.skip(missing)
    return render(request.param)

import pytest

from tests.integration.workflows.deploys.scripts import Script


@pytest.fixture(params=[False, True], ids=["plain", "async"])
def script(request, scene):
    return Script(scene, is_async=request.param)

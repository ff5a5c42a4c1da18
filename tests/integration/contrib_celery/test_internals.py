"""What the package needs of Celery beyond its public interface."""

import subprocess
import sys

import pytest

from tests.integration.contrib_celery.programs import make_app


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("module", "name", "ours"),
    [
        ("celery.result", "AsyncResult._maybe_set_cache", "backend"),
        pytest.param("celery.utils.functional", "_regen", "backend", marks=pytest.mark.slow),
        pytest.param(
            "celery.worker.request", "Request._payload", "transport", marks=pytest.mark.slow
        ),
    ],
)
def test_a_missing_part_is_named_at_import(module: str, name: str, ours: str) -> None:
    program = f"import celery.canvas, celery.result, {module}; del {module}.{name}"
    command = [sys.executable, "-c", f"{program}; import taskq.contrib.celery.{ours}"]
    last = subprocess.run(command, capture_output=True, text=True).stderr.splitlines()[-1]
    assert last.startswith("ImportError: taskq does not work with Celery 5.")
    assert f"it needs {module}.{name}. Upgrade taskq" in last


@pytest.mark.parametrize("key", ["s3cret@", ":s3cret@"])
def test_reports_show_urls_with_several_ports_but_no_key(key: str) -> None:
    with make_app(f"taskq://{key}127.0.0.1:1,127.0.0.1:2") as app:
        report = app.bugreport()
    assert "127.0.0.1:1,127.0.0.1:2" in report
    assert "s3cret" not in report

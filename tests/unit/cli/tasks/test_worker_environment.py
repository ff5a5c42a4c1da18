"""The variables of a worker, with what their way adds."""

import pytest

from taskq.cli.workers.worker import worker_command


def test_variables_as_docker_hands_them_on(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TASKQ_WORKER__CONCURRENCY", '"8"')
    monkeypatch.setenv("TASKQ_WORKER__MAX_INACTIVITY_SECS", "'2 min'\r")
    monkeypatch.setenv("TASKQ_WORKER__CONCURENCY", "9")
    params = worker_command.make_context("worker", ["shop:app"]).params
    assert (params["concurrency"], params["max_inactivity"]) == (8, 120)
    assert "TASKQ_WORKER__CONCURENCY is not a worker setting; did you mean" in (
        capsys.readouterr().err
    )


def test_small_letters_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKQ_WORKER__CONCURRENCY", "")  # put back at the end
    monkeypatch.delenv("TASKQ_WORKER__CONCURRENCY")
    monkeypatch.setenv("taskq_worker__concurrency", "7")
    assert worker_command.make_context("worker", ["shop:app"]).params["concurrency"] == 7

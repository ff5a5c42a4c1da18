"""`taskq reload` reports the outcome of a deploy, and never retires the old worker on a guess."""

import json
import os
import signal
import socket

import psutil
import pytest

from chaos.ports import free_port
from tests.integration.cli.deployed_site import DeployedSite
from tests.integration.cli.test_up_reload import (
    AWAITED_LOCK,
    HANG,
    LOCK,
    OPTIONAL_LOCK,
    PID_FILE,
    PORT,
    THREADS,
    begin_newsletter,
    finish_newsletter,
    in_hook,
    serving_release,
    write,
    write_django_release,
)
from tests.unit.cli.documented import check

# Each test starts several workers, one after the other.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

# Like DuckDB, this raises an error of its own, whose cause is not the system's refusal.
NAMED_LOCK = f"""
import contextlib
is_locked = False
with contextlib.suppress(BlockingIOError):
    {LOCK}
    is_locked = True
if not is_locked:
    raise RuntimeError("Could not lock the file '../lock'.")
"""
ENDLESS_THREAD = "import threading; threading.Thread(target=time.sleep, args=[600]).start()"
LOGGED_HOOK = """
@app.on_process_start
async def connect():
    with open("hooks.log", "a") as log:
        log.write("start ")
        log.flush()
        yield
        log.write("stop ")
"""


@pytest.fixture
def site(tmp_path):
    # The path is longer than the address of a socket may be.
    site = DeployedSite(tmp_path / ("long-name-" * 10))
    yield site
    site.close()


def deploy_errors(site):
    return [worker.deploy_error for worker in site.client.workers() if worker.deploy_error]


def test_a_failure_is_reported_until_a_reload_succeeds(site):
    write(site, "r1")
    write(site, "missing", "import not_installed")
    write(site, "hook", in_hook("raise ConnectionRefusedError('no database')"))
    write(site, "r2")
    site.start("r1", "shop:app", "--concurrency=2", "--preload")
    newsletter = begin_newsletter(site)

    for release, error in (
        ("missing", "ModuleNotFoundError: No module named 'not_installed'"),
        ("hook", "ConnectionRefusedError: no database"),
    ):
        code, output = site.run_reload_command(release)
        assert code == 1
        assert "The old worker keeps serving" in output
        assert 'shop.py", line' in output
        assert error in output
        assert serving_release(site) == "r1"
        site.until(lambda error=error: deploy_errors(site) == [error])

    code, output = site.run_reload_command("r2", "--json")
    assert code == 0
    check("reload", json.loads(output))
    assert serving_release(site) == "r2"
    site.until(lambda: sorted(worker.retired for worker in site.client.workers()) == [False, True])
    assert deploy_errors(site) == []
    finish_newsletter(site, newsletter)


def test_broken_code_that_opens_the_lock_file_leaves_the_old_worker_serving(site):
    write(site, "r1", OPTIONAL_LOCK)
    write(site, "raises", f"{OPTIONAL_LOCK}raise RuntimeError('no settings')")
    write(site, "hangs", OPTIONAL_LOCK + HANG)
    site.start("r1", "shop:app", THREADS)
    (old,) = site.workers()

    code, output = site.run_reload_command("raises")
    assert code == 1
    assert "RuntimeError: no settings" in output

    code, output = site.run_reload_command("hangs", "--timeout=2s")
    assert code == 1
    assert "The new worker was not ready after 2 s" in output
    assert f"kill -HUP {old}" in output
    site.until(lambda: site.workers() == {old})
    assert serving_release(site) == "r1"


@pytest.mark.parametrize(
    ("import_code", "hook_code", "option"),
    [
        pytest.param(PORT, "", "--preload", id="port at import"),
        pytest.param("", PORT, "--concurrency=1", id="port in a hook", marks=pytest.mark.thorough),
    ],
)
def test_a_broken_hook_behind_a_port_leaves_the_old_worker_serving(
    site, import_code, hook_code, option
):
    port = free_port()
    for release, last_line in (("r1", "pass"), ("broken", "time.slep(0)"), ("r2", "pass")):
        hook = in_hook(f"{hook_code}\n{last_line}")
        write(site, release, f"{import_code}\n{hook}".format(port=port))
    site.start("r1", "shop:app", option)

    code, output = site.run_reload_command("broken")
    assert code == 1
    assert "The old worker keeps serving" in output
    assert "has no attribute 'slep'" in output
    assert serving_release(site) == "r1"

    code, output = site.run_reload_command("r2")
    assert code == 0, output
    assert serving_release(site) == "r2"


def test_a_rehearsal_runs_and_ends_the_hooks_for_the_command_and_for_sighup(site):
    start = PORT.format(port=free_port()) + LOGGED_HOOK
    for release in ("r1", "r2", "r3"):
        write(site, release, start)
    site.start("r1", "shop:app", THREADS)

    code, output = site.run_reload_command("r2")
    assert code == 0, output
    site.reload("r3")
    site.wait_for_log("Tasks: ", 3)
    assert (site.home / "r2/hooks.log").read_text() == "start stop start stop "
    assert (site.home / "r3/hooks.log").read_text() == "start stop start "


def test_a_port_of_another_program_leaves_the_old_worker_serving(site):
    holding = PORT.format(port=free_port())
    write(site, "r1", holding)
    site.start("r1", "shop:app", THREADS)
    with socket.create_server(("127.0.0.1", 0)) as other_program:
        write(site, "taken", f"{holding}\nsocket.create_server({other_program.getsockname()})")
        code, output = site.run_reload_command("taken")
    assert code == 1
    assert "another program" in output
    assert serving_release(site) == "r1"


@pytest.mark.parametrize(
    "holding",
    [
        pytest.param(PORT, id="port"),
        pytest.param(AWAITED_LOCK, id="awaited lock"),
        pytest.param(in_hook(LOCK), id="refused lock", marks=pytest.mark.thorough),
        pytest.param(NAMED_LOCK, id="lock that the error names"),
        pytest.param(PID_FILE, id="pid file", marks=pytest.mark.thorough),
    ],
)
def test_a_proven_conflict_makes_the_command_wait_for_the_old_worker(site, holding):
    holding = holding.format(port=free_port())
    write(site, "r1", holding)
    write(site, "r2", holding)
    site.start("r1", "shop:app", THREADS)
    newsletter = begin_newsletter(site)

    command = site.begin_reload_command("r2")
    command.printed("needs a port or a lock")
    assert command.process.poll() is None
    finish_newsletter(site, newsletter)
    assert command.process.wait(60) == 0, command.log
    assert serving_release(site) == "r2"


def test_the_command_says_if_no_worker_is_left(site):
    write(site, "r1", LOCK)
    write(site, "broken", f"{LOCK}\nimport not_installed")
    write(site, "r2", LOCK)
    site.start("r1", "shop:app", THREADS)

    code, output = site.run_reload_command("broken")
    assert code == 1
    assert "No worker is serving" in output
    assert "not_installed" in output

    code, output = site.run_reload_command("r2")
    assert code == 0, output
    assert serving_release(site) == "r2"


def test_a_late_worker_serves_without_an_error_if_no_other_worker_is_left(site):
    write(site, "r1", LOCK)
    write(site, "broken", f"{LOCK}\nimport not_installed")
    write(site, "late", "while not os.path.exists('../start'): time.sleep(0.02)")
    site.start("r1", "shop:app", THREADS)
    site.run_reload_command("broken")
    code, output = site.run_reload_command("late", "--timeout=1s")
    assert code == 1
    assert "not ready after 1 s" in output

    (site.home / "start").touch()
    assert serving_release(site) == "late"
    site.until(lambda: all(worker.release for worker in site.client.workers()))  # It has reported.
    assert deploy_errors(site) == []


@pytest.mark.thorough
def test_a_failure_is_reported_although_a_thread_keeps_the_new_worker_alive(site):
    write(site, "r1")
    write(site, "broken", f"{ENDLESS_THREAD}\nimport not_installed")
    site.start("r1", "shop:app", THREADS)
    code, output = site.run_reload_command("broken", "--timeout=1h")
    assert code == 1
    assert "not_installed" in output


def test_a_waiting_command_fails_if_it_is_overtaken_or_taskq_up_stops(site):
    write(site, "r1")
    write(site, "hangs", HANG)
    site.start("r1", "shop:app", THREADS)
    first = site.begin_reload_command("hangs")
    site.wait_for_log("it hangs")

    second = site.begin_reload_command("hangs")
    assert first.process.wait(60) == 1
    assert "A later reload" in first.log

    site.up.stop()
    assert second.process.wait(60) == 1
    assert "was stopped" in second.log

    code, output = site.run_reload_command("r1")
    assert code == 1
    assert "No `taskq up` with an app is running" in output


def test_the_command_works_after_taskq_up_was_killed_and_restarted(site):
    write(site, "r1")
    site.start("r1", "shop:app", THREADS)
    site.client.close()
    children = site.up.nodes()
    os.kill(site.up.process.pid, signal.SIGKILL)
    site.until(lambda: not any(map(is_running, children)))
    site.up.end()

    site.start("r1", "shop:app", THREADS)
    code, output = site.run_reload_command("r1")
    assert code == 0, output


def is_running(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.thorough
def test_the_error_of_a_django_project_on_a_local_cluster_is_printed(site):
    for release, start in (("r1", ""), ("broken", "import not_installed")):
        write_django_release(site, release, start)
    site.start("r1", "manage.py", THREADS, "--nodes=3")

    code, output = site.run_reload_command("broken")
    assert code == 1
    assert "ModuleNotFoundError: No module named 'not_installed'" in output

    code, output = site.run_reload_command("r1")
    assert code == 0, output

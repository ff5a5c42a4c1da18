"""A reload of `taskq up MODULE:APP` interrupts nothing."""

import json
import os
import signal
import socket
import sqlite3
import textwrap
from contextlib import closing
from urllib.request import urlopen

import pytest

from chaos.ports import free_port
from taskq import outbox
from tests.integration.cli.deployed_site import MANAGE, DeployedSite

# Each test starts several workers, one after the other.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

APP = """
import fcntl, os, socket, sys, time, taskq
app = taskq.App()
{start}

@app.task
def release():
    return os.path.basename(os.path.dirname(os.path.realpath(__file__)))

@app.task(max_retries=0)
def newsletter():
    print("newsletter begins", flush=True)
    while not os.path.exists("../go"):
        time.sleep(0.02)
    return "sent"
"""
HANG = 'print("it hangs", file=sys.stderr, flush=True); time.sleep(600)'
THREADS = "--executor=thread"


@pytest.fixture
def site(tmp_path):
    site = DeployedSite(tmp_path)
    yield site
    site.close()


def write(site, release, start=""):
    site.write(release, {"shop.py": APP.format(start=textwrap.dedent(start))})


def in_hook(code):
    body = textwrap.indent(textwrap.dedent(code), "    ")
    return f"@app.on_process_start\ndef start():\n    global held\n{body}"


def serving_release(site):
    return json.loads(site.client.submit("default", b"", name="shop.release").result(timeout=60))


def begin_newsletter(site):
    handle = site.client.submit("default", b"", name="shop.newsletter")
    site.wait_for_log("newsletter begins")
    return handle


def finish_newsletter(site, handle):
    (site.home / "go").touch()
    assert handle.result(timeout=60) == b'"sent"'
    assert site.up.log.count("newsletter begins") == 1


def test_a_retired_worker_finishes_its_task_and_claims_no_other(site):
    for release in ("r1", "r2", "r3"):
        write(site, release)
    site.start("r1", "shop:app", "--concurrency=2", "--preload", **site.without_grace())
    newsletter = begin_newsletter(site)
    for release in ("r2", "r3"):
        site.deploy(release)
        assert {serving_release(site) for _ in range(5)} == {release}
    finish_newsletter(site, newsletter)
    site.until(lambda: len(site.workers()) == 1)


def test_the_old_worker_stays_in_its_release_with_a_module_path_through_the_link(site):
    later_import = "@app.task\ndef later():\n    import letters\n    return letters.RELEASE"
    for release, start in (("r1", later_import), ("broken", "import not_installed")):
        write(site, release, start)
        site.write(release, {"src/letters.py": f"RELEASE = {release!r}"})
    site.start("r1", "shop:app", THREADS, PYTHONPATH=str(site.home / "current/src"))
    site.deploy_broken("broken")
    assert site.client.submit("default", b"", name="shop.later").result(timeout=60) == b'"r1"'


def test_a_stop_limits_a_retired_worker(site):
    write(site, "r1")
    site.start("r1", "shop:app", THREADS, **site.without_grace())
    begin_newsletter(site)
    site.deploy("r1")
    assert "Releasing" not in site.up.log
    site.up.stop()
    assert "Releasing 1 unfinished" in site.up.log


def test_an_explicit_timeout_limits_a_reload(site):
    write(site, "r1")
    site.start("r1", "shop:app", THREADS, "--graceful-shutdown-timeout=0.1s")
    begin_newsletter(site)
    site.deploy("r1")
    site.wait_for_log("newsletter begins", 2)


def test_the_old_worker_keeps_serving_if_the_new_one_fails(site):
    write(site, "r1")
    write(site, "missing", "import not_installed")
    write(site, "hook", in_hook("raise ConnectionRefusedError('no database')"))
    site.start("r1", "shop:app", "--concurrency=1")
    for release, error in (("missing", "not_installed"), ("hook", "no database")):
        assert "The old worker keeps serving" in site.deploy_broken(release)
        assert error in site.up.log
        assert serving_release(site) == "r1"


def test_the_old_worker_keeps_serving_while_the_new_one_hangs(site):
    write(site, "r1")
    write(site, "hangs", HANG)
    write(site, "hook-hangs", in_hook(HANG))
    write(site, "r2")
    health = free_port()
    site.start("r1", "shop:app", THREADS, f"--health={health}")
    (old,) = site.workers()

    for count, release in enumerate(("hangs", "hook-hangs"), 1):
        site.reload(release)
        site.wait_for_log("it hangs", count)
        assert serving_release(site) == "r1"
        assert {get(health, "readyz") for _ in range(20)} == {"ok\n"}
    assert old in site.workers()

    site.reload("r2")
    site.until(lambda: len(site.workers()) == 1 and old not in site.workers())
    assert serving_release(site) == "r2"


def test_a_stop_does_not_wait_for_a_new_worker_that_hangs(site):
    write(site, "r1")
    write(site, "hangs", in_hook(HANG))
    site.start("r1", "shop:app", "--concurrency=1")
    site.reload("hangs")
    site.wait_for_log("it hangs")
    site.up.stop()


def get(port, path):
    with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=30) as response:
        return response.read().decode()


def test_the_new_worker_takes_over_the_ports_for_probes_and_metrics(site):
    write(site, "r1")
    database = site.home / "shop.db"
    with closing(sqlite3.connect(database)) as connection:
        outbox.create_table(connection)
        connection.commit()
    health = free_port()
    metrics = free_port()
    ports = [f"--health={health}", f"--outbox-metrics={metrics}"]
    site.start("r1", "shop:app", THREADS, f"--outbox=sqlite:///{database}", *ports)
    newsletter = begin_newsletter(site)

    with socket.create_server(("127.0.0.1", 0)) as other_program:
        write(site, "taken", f"socket.create_server({other_program.getsockname()})")
        assert "The old worker keeps serving" in site.deploy_broken("taken")

    (old,) = site.workers()
    site.deploy("r1")
    site.until(lambda: not site.listening_ports(old))
    assert {get(health, "readyz") for _ in range(20)} == {"ok\n"}
    assert "taskq_outbox_up" in get(metrics, "metrics")
    finish_newsletter(site, newsletter)


PORT = 'held = socket.create_server(("127.0.0.1", {port}))'
LOCK = 'held = open("../lock", "w"); fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)'
AWAITED_LOCK = 'held = open("../lock", "w"); fcntl.lockf(held, fcntl.LOCK_EX)'
OPTIONAL_LOCK = f"try:\n    {LOCK}\nexcept BlockingIOError:\n    pass\n"
RETRIED_LOCK = f"""
while True:
    try:
        {LOCK}
        break
    except BlockingIOError:
        time.sleep(0.1)
"""
PID_FILE = 'import atexit; open("../pid", "x").close(); atexit.register(os.unlink, "../pid")'


@pytest.mark.parametrize(
    ("holding", "option"),
    [
        pytest.param(PORT, "--preload", id="port"),
        pytest.param(in_hook(LOCK), "--concurrency=1", id="lock in a slot"),
        pytest.param(AWAITED_LOCK, THREADS, id="awaited lock", marks=pytest.mark.thorough),
        pytest.param(PID_FILE, THREADS, id="pid file", marks=pytest.mark.thorough),
    ],
)
def test_an_app_that_holds_something_can_reload(site, holding, option):
    holding = holding.format(port=free_port())
    write(site, "r1", holding)
    write(site, "broken", f"open('missing-settings.ini')\n{holding}")
    write(site, "r2", holding)
    site.start("r1", "shop:app", option)
    newsletter = begin_newsletter(site)

    assert "The old worker keeps serving" in site.deploy_broken("broken")
    site.deploy("r2")
    site.wait_for_log("needs a port or a lock")
    finish_newsletter(site, newsletter)
    assert serving_release(site) == "r2"


def test_an_app_that_starts_without_its_port_gets_it_afterwards(site):
    port = free_port()
    optional = f"try:\n    {PORT.format(port=port)}\nexcept OSError:\n    pass\n"
    for release in ("r1", "r2"):
        write(site, release, optional)
    site.start("r1", "shop:app", THREADS)
    site.deploy("r2")
    site.wait_for_log("Retiring: ", 2)
    site.until(lambda: len(site.workers()) == 1)
    assert port in site.listening_ports(*site.workers())
    assert serving_release(site) == "r2"


@pytest.mark.thorough
def test_a_wait_without_proof_lasts_until_the_operator_retires_the_old_worker(site):
    for release in ("r1", "r2"):
        write(site, release, RETRIED_LOCK)
    site.start("r1", "shop:app", THREADS)
    (old,) = site.workers()

    site.reload("r2")
    site.wait_for_log(f"kill -HUP {old}")
    assert serving_release(site) == "r1"

    os.kill(old, signal.SIGHUP)
    site.until(lambda: old not in site.workers())
    assert serving_release(site) == "r2"


@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        pytest.param("import not_installed", "not_installed", id="import"),
        pytest.param(in_hook("time.slep(0)"), "has no attribute 'slep'", id="hook"),
    ],
)
def test_a_mistake_after_the_opening_of_a_port_leaves_the_old_worker_serving(site, mistake, error):
    holding = PORT.format(port=free_port())
    write(site, "r1", holding)
    write(site, "broken", f"{holding}\n{mistake}")
    site.start("r1", "shop:app", "--preload")
    assert "The old worker keeps serving" in site.deploy_broken("broken")
    assert error in site.up.log
    assert serving_release(site) == "r1"


def test_an_app_that_can_do_without_its_lock_is_not_retired_for_broken_code(site):
    write(site, "r1", OPTIONAL_LOCK)
    write(site, "broken", f"{OPTIONAL_LOCK}raise RuntimeError('no settings')")
    site.start("r1", "shop:app", THREADS)
    assert "The old worker keeps serving" in site.deploy_broken("broken")
    assert serving_release(site) == "r1"


SETTINGS = """
SECRET_KEY = "test"
TASKS = {"default": {"BACKEND": "taskq.contrib.django.Backend"}}
INSTALLED_APPS = ["shop", "taskq.contrib.django"]
"""
DJANGO_TASKS = """
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

@task
def {name}(): ...
"""
EXIT_ON_REQUEST = """
import os, signal
signal.signal(signal.SIGUSR2, lambda *_: os._exit(1))
"""


def test_a_first_django_worker_that_exits_with_1_after_it_was_ready_is_restarted(site):
    files = {
        "manage.py": MANAGE,
        "settings.py": SETTINGS,
        "shop/__init__.py": "",
        "shop/tasks.py": DJANGO_TASKS.format(name="tick") + EXIT_ON_REQUEST,
    }
    site.write("r1", files)
    site.start("r1", "manage.py", THREADS)
    # The broker has no queues, so a worker that could not load the app would stop the command.
    assert not site.client.queues()
    (first,) = site.workers()

    os.kill(first, signal.SIGUSR2)
    site.until(lambda: site.up.log.count("Tasks: ") == 2 or site.up.process.poll() is not None)
    assert site.up.process.poll() is None, site.up.log
    assert "worker exited (status 1)" in site.up.log


def write_django_release(site, release, start):
    """Writes a Django project whose import runs the code `start`."""
    files = {
        "manage.py": MANAGE,
        "settings.py": SETTINGS,
        "shop/__init__.py": start,
        "shop/tasks.py": DJANGO_TASKS.format(name=release),
    }
    site.write(release, files)


@pytest.mark.thorough
def test_a_django_project_that_holds_a_port_can_reload(site):
    holding = "import socket; " + PORT.format(port=free_port())
    for release, start in (("r1", holding), ("r2", holding), ("broken", "import not_installed")):
        write_django_release(site, release, start)
    site.start("r1", "manage.py", THREADS)
    assert "The old worker keeps serving" in site.deploy_broken("broken")
    site.deploy("r2")
    site.wait_for_log("Tasks: shop.tasks.r2")

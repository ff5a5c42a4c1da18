"""`manage.py taskq_worker --preload` shares no connection of Django's between its processes."""

import importlib.util
import json
import os
import shutil
import subprocess
import sys
from urllib.parse import urlsplit

import pytest

from chaos.ports import free_port
from chaos.postgres import Postgres
from taskq.testing import Broker
from tests.integration.examples.conftest import Started
from tests.integration.outbox.conftest import need
from tests.waiting import until

MANAGE = """
import os, sys
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
execute_from_command_line(sys.argv)
"""
SETTINGS = """
SECRET_KEY = "for this test"
INSTALLED_APPS = ["shop", "taskq.contrib.django"]
database = {{"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "HOST": "127.0.0.1",
            "PORT": {database.port}, "USER": {database.username!r}}}
DATABASES = {{"default": {{**database, "CONN_MAX_AGE": None}},
             "pooled": {{**database, "OPTIONS": {{"pool": {has_pool}}}}}}}
CACHES = {{"default": {cache!r}}}
TASKS = {{"default": {{"BACKEND": "taskq.contrib.django.Backend", "OPTIONS": {{"url": {url!r}}}}}}}
"""
TASKS = """
import json, os, psutil
from django.core.cache import cache
from django.db import connections
from django_tasks import task

def sockets():
    return {connection.laddr for connection in psutil.Process().net_connections("tcp")}

def use_connections():
    cache.set("key", "value")
    sessions = []
    for alias in connections:
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            sessions.append(cursor.fetchone()[0])
    return sessions

SESSIONS_OF_IMPORT = use_connections()
SOCKETS_OF_IMPORT = sockets()

@task
def report():
    inherited = len(SOCKETS_OF_IMPORT & sockets())
    with open("reports", "a") as file:
        print(json.dumps([inherited, SESSIONS_OF_IMPORT, use_connections()]), file=file)
"""


def is_answering(redis_port):
    ping = ["redis-cli", "-p", str(redis_port), "ping"]
    return subprocess.run(ping, capture_output=True).returncode == 0


@pytest.fixture
def cache():
    """The settings of a cache: Redis if it is installed."""
    if shutil.which("redis-server") is None:
        yield {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
        return
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            until(lambda: is_answering(port))
            backend = "django.core.cache.backends.redis.RedisCache"
            yield {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{port}"}
        finally:
            server.kill()


@pytest.mark.slow
def test_each_process_opens_its_own_connections(tmp_path, cache):
    need("initdb")
    with Postgres(fsync=False) as postgres, Broker() as broker:
        settings = SETTINGS.format(
            database=urlsplit(postgres.url()),
            has_pool=importlib.util.find_spec("psycopg_pool") is not None,
            cache=cache,
            url=broker.url,
        )
        (tmp_path / "settings.py").write_text(settings)
        (tmp_path / "manage.py").write_text(MANAGE)
        (tmp_path / "shop").mkdir()
        (tmp_path / "shop/__init__.py").touch()
        (tmp_path / "shop/tasks.py").write_text(TASKS)
        reports = tmp_path / "reports"
        reports.touch()
        manage = [sys.executable, "manage.py"]
        enqueue = "from shop.tasks import report; [report.enqueue() for _ in range(3)]"
        subprocess.run([*manage, "shell", "-c", enqueue], cwd=tmp_path, check=True)

        options = ["--preload", "--concurrency=2", "--max-tasks-per-child=1"]
        worker = Started([*manage, "taskq_worker", *options], tmp_path, dict(os.environ))
        try:
            until(lambda: reports.read_text().count("\n") == 3)
            worker.stop()
        finally:
            worker.end()

    inherited, of_import, of_tasks = zip(
        *map(json.loads, reports.read_text().splitlines()), strict=True
    )
    assert inherited == (0, 0, 0)
    assert of_import[0] == of_import[1] == of_import[2]
    sessions = [session for group in (of_import[0], *of_tasks) for session in group]
    assert len(set(sessions)) == 8


@pytest.mark.lengthy
def test_the_option_is_refused_inside_a_transaction():
    program = """
import django.conf, taskq
from django.db import transaction
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(DATABASES={"default": database})
with transaction.atomic():
    taskq.Worker(None, print, "work", preload=True)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "preload cannot be used inside a transaction of the database 'default'" in done.stderr

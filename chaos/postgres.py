"""Runs a private PostgreSQL server on loopback, and a PgBouncer in front of it."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Self

import psutil
import psycopg

from chaos.ports import free_port

_START_SECS = 30.0


def program(name: str) -> Path | None:
    """Where a program is: in POSTGRES_BIN, on the PATH, or where Debian puts it."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    folders = [os.environ.get("POSTGRES_BIN", ""), os.environ["PATH"], *debian, "/usr/sbin"]
    found = shutil.which(name, path=os.pathsep.join(str(one) for one in folders if one))
    return None if found is None else Path(found)


class Postgres:
    """Serves while its block runs. It refuses to run as root, so root runs it as `nobody`.

    Without `fsync` it is faster, and still loses no commit by `kill`.
    """

    def __init__(self, *, fsync: bool = True) -> None:
        self._options = ["-k", "", "-c", f"fsync={fsync}", "-c", "max_prepared_transactions=4"]
        self._home = Path(tempfile.mkdtemp(prefix="taskq-postgres-"))
        self._user: dict[str, Any] = {}
        if psutil.POSIX and psutil.Process().uids().effective == 0:
            shutil.chown(self._home, "nobody")
            self._user = {"user": "nobody", "extra_groups": []}
        self._port = free_port()
        self._count = 0
        self._server: subprocess.Popen[bytes] | None = None
        self._pooler: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            made = self._spawn("initdb", "-D", "data", "-U", "taskq", "-A", "trust", "-N", "-EUTF8")
            if made.wait():
                raise RuntimeError((self._home / "log").read_text())
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self._pooler is not None:
            self._pooler.kill()
            self._pooler.wait()
        if self._server is not None and self._server.poll() is None:
            self._server.send_signal(signal.SIGINT)  # a kill would leave its shared memory
            self._server.wait()
        shutil.rmtree(self._home)

    def _spawn(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        with (self._home / "log").open("ab") as log:
            return subprocess.Popen(
                [str(program(name) or name), *arguments],
                cwd=self._home,
                env=os.environ | {"LC_ALL": "C"},
                stdout=log,
                stderr=log,
                **self._user,
            )

    def url(self, name: str = "postgres") -> str:
        """The URL of a database."""
        return f"postgresql://taskq@127.0.0.1:{self._port}/{name}"

    def start(self) -> None:
        """Starts the server, also after `kill`, and waits until it serves."""
        self._server = self._spawn(
            "postgres", "-D", "data", "-h", "127.0.0.1", "-p", str(self._port), *self._options
        )
        self._wait(self.url(), self._server)

    def _wait(self, url: str, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + _START_SECS
        while process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url):
                return
            time.sleep(0.02)
        raise RuntimeError((self._home / "log").read_text()[-2000:])

    def kill(self) -> None:
        """SIGKILL for the server and all its processes."""
        assert self._server is not None
        server = psutil.Process(self._server.pid)
        server.suspend()
        children = server.children()
        for process in (*children, server):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        self._server.wait()
        for child in children:  # the next server refuses to start while one has the shared memory
            with contextlib.suppress(psutil.NoSuchProcess):
                while child.status() != psutil.STATUS_ZOMBIE:
                    time.sleep(0.005)

    def new_database(self, encoding: str = "UTF8") -> str:
        """The URL of a new, empty database."""
        self._count += 1
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(
                f"CREATE DATABASE db{self._count} TEMPLATE template0 ENCODING '{encoding}'"
            )
        return self.url(f"db{self._count}")

    def pooled(self, url: str) -> str:
        """The URL of the same database through a pgbouncer that pools transactions."""
        port = free_port()
        (self._home / "pooler.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={self._port} user=taskq\n[pgbouncer]\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\n"
        )
        assert self._pooler is None
        self._pooler = self._spawn("pgbouncer", "pooler.ini")
        url = url.replace(f":{self._port}/", f":{port}/")
        self._wait(url, self._pooler)
        return url

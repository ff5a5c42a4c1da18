"""Runs a real nginx as a reverse proxy for the web UI."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from chaos.ports import free_ports
from tests.waiting import until

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")


@contextmanager
def under_sub_path(folder: Path, url: str, *spare: str) -> Iterator[str]:
    """Yields the address at which nginx serves `url`, or a `spare` one while that is down."""
    assert NGINX is not None
    (port,) = free_ports(1)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    server = f"listen 127.0.0.1:{port}; location /ops/taskq/ {{ proxy_pass http://nodes/; }}"
    nodes = f"server {urlsplit(url).netloc}; "
    for spare_url in spare:
        nodes += f"server {urlsplit(spare_url).netloc} backup; "
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {folder}/nginx.pid; events {{}}"
        f" http {{ access_log off; {temporary} upstream nodes {{ {nodes}}} server {{ {server} }} }}"
    )

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(
        [NGINX, "-e", folder / "nginx.log", "-c", folder / "nginx.conf"]
    ) as nginx:
        try:
            until(listens, "nginx listens")
            yield f"http://127.0.0.1:{port}/ops/taskq/"
        finally:
            nginx.terminate()

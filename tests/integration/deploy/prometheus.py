"""Runs a local Prometheus server that scrapes the nodes every second."""

import json
import shutil
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import yaml

from chaos.ports import free_port

# This ignores `http_proxy`, because the server is on this machine.
_open = build_opener(ProxyHandler({})).open
START_SECS = 20.0
ANSWER_SECS = 10.0
# The name of the job that the Prometheus operator derives from the ServiceMonitor.
JOB = "taskq-peers"


class Prometheus:
    """A context manager that runs Prometheus, with its data in `home`.

    `targets` maps the names of pods to "host:port". They are labelled as pods of `namespace`.
    Raises FileNotFoundError if Prometheus is not installed.
    """

    def __init__(self, home: Path, targets: Mapping[str, str], namespace: str) -> None:
        program = shutil.which("prometheus")
        if program is None:
            raise FileNotFoundError("there is no prometheus (Debian: prometheus)")
        self._url = f"http://127.0.0.1:{free_port()}"
        home.mkdir(parents=True)
        settings = home / "prometheus.yaml"
        settings.write_text(yaml.safe_dump(_settings(targets, namespace)))
        self._command = [
            *(program, f"--config.file={settings}", f"--storage.tsdb.path={home / 'data'}"),
            f"--web.listen-address={self._url.removeprefix('http://')}",
        ]
        self._log = home / "log"

    def __enter__(self) -> Prometheus:
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)
        deadline = time.monotonic() + START_SECS
        while True:
            try:
                _open(f"{self._url}/-/ready", timeout=1.0).close()
            except URLError, TimeoutError:
                if time.monotonic() > deadline or self._process.poll() is not None:
                    self.__exit__()
                    raise OSError(f"prometheus does not start: {self._log.read_text()}") from None
                time.sleep(0.1)
            else:
                return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.wait()

    def ask(self, query: str) -> list[dict[str, Any]]:
        """Returns a query's current series. Each has labels in `metric`, and a `value`."""
        url = f"{self._url}/api/v1/query?{urlencode({'query': query})}"
        with _open(url, timeout=ANSWER_SECS) as response:
            series: list[dict[str, Any]] = json.load(response)["data"]["result"]
        return series


def _settings(targets: Mapping[str, str], namespace: str) -> dict[str, Any]:
    static = [
        {"targets": [address], "labels": {"namespace": namespace, "pod": pod}}
        for pod, address in targets.items()
    ]
    return {
        "global": {"scrape_interval": "1s", "scrape_timeout": "1s"},
        "scrape_configs": [{"job_name": JOB, "static_configs": static}],
    }

"""A node on a system without abstract Unix sockets serves everything but gRPC."""

import json

import pytest

from deploy.release import dev_trial
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = dev_trial.SHOP.format(greeting="Hello")


def test_dev_passes_the_trial(laptop) -> None:
    trial = laptop("darwin").run(f"python {dev_trial.__file__}")
    assert trial.returncode == 0, trial.stderr
    assert trial.stdout.splitlines()[-2:] == ["reload: Good morning", "web UI: 200"]


@pytest.mark.parametrize(("system", "has_grpc"), [("darwin", False), ("linux", True)])
def test_up_serves_the_web_ui_and_offers_grpc_only_on_linux(laptop, system, has_grpc) -> None:
    machine = laptop(system)
    (machine.folder / "shop.py").write_text(SHOP)
    up, ready = machine.serve("taskq up shop:app")
    [node] = ready["nodes"]
    assert dev_trial.status_of_page(node["rest"]) == 200
    assert (node["grpc"] is not None) == has_grpc
    up.stop()
    assert "the gateway exited" not in up.log


@pytest.mark.parametrize(
    ("option", "level"), [("", "info"), ("--set=api.enable_grpc=true", "warning")]
)
def test_missing_grpc_is_a_warning_only_if_it_was_enabled_explicitly(laptop, option, level) -> None:
    mac = laptop("darwin")
    ready_file = mac.folder / "ready.json"
    node = mac.start(f"tq-broker --set=broker.host=127.0.0.1 --ready-file={ready_file} {option}")
    until(ready_file.exists, "the node's start", within_secs=30)
    node.printed("gRPC is not served")
    [line] = [line for line in node.log.splitlines() if "gRPC is not served" in line]
    assert json.loads(line)["level"] == level
    assert json.loads(ready_file.read_text())["grpc"] == ""

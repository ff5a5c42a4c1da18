"""A signal that comes at the worst moment: while an event loop is made or closed."""

import asyncio
import signal
from typing import Any

import pytest

from taskq.cli.stopping import Interrupted, StopSignals


def strike(monkeypatch: pytest.MonkeyPatch, method: str) -> list[str]:
    """A signal in the middle of a method of the runner; what was closed in the end."""
    closed: list[str] = []

    class Struck(asyncio.Runner):
        def get_loop(self) -> Any:
            if method == "get_loop":
                signal.raise_signal(signal.SIGTERM)
            return super().get_loop()

        def close(self) -> None:
            if method == "close":
                signal.raise_signal(signal.SIGTERM)
            super().close()
            closed.append("the loop")

    monkeypatch.setattr(asyncio, "Runner", Struck)
    return closed


@pytest.mark.parametrize("method", ["get_loop", "close"])
def test_a_signal_waits_until_the_loop_is_whole(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = strike(monkeypatch, method)

    async def work() -> None:
        if method == "get_loop":
            await asyncio.Event().wait()  # without end, unless it is cancelled

    with StopSignals() as stops, pytest.raises(Interrupted) as caught:
        stops.run(work())
    assert caught.value.code == 128 + signal.SIGTERM
    assert closed == ["the loop"]


def test_a_hang_up_stops_only_what_heeds_it(monkeypatch: pytest.MonkeyPatch) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    try:
        with StopSignals(lambda: False):
            signal.raise_signal(signal.SIGHUP)
        with pytest.raises(Interrupted), StopSignals():
            signal.raise_signal(signal.SIGHUP)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as under nohup
        for is_hang_up in (True, False):
            with StopSignals(is_hang_up.__bool__) as stops:
                signal.raise_signal(signal.SIGHUP)
            assert stops.is_reload_requested is not is_hang_up
    finally:
        signal.signal(signal.SIGHUP, before)

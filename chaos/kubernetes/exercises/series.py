"""Exercises one after the other on one installation, under one load, and the verdict on them.

    install -> load -> exercise, exercise ... -> load ends -> read all tasks -> check the history

The checkers need the whole history of a cluster, so all exercises of a series share their verdict.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path

from chaos.history import History, Kill
from chaos.kubernetes import lab
from chaos.kubernetes.exercises.catalog import UPGRADE, Exercise
from chaos.kubernetes.exercises.clients import clients
from chaos.kubernetes.exercises.helm import Helm
from chaos.kubernetes.exercises.installation import Installation
from chaos.kubernetes.exercises.kustomize import Kustomize
from chaos.kubernetes.exercises.record import Row, told
from chaos.kubernetes.exercises.scene import Scene
from chaos.kubernetes.exercises.watch import watching
from chaos.live.stamp import stamp
from chaos.live.verdict import Verdict

FORMS: dict[str, type[Installation]] = {one.form: one for one in (Kustomize, Helm)}


def run_series(
    form: str,
    image: str,
    previous: str,
    seed: int,
    say: Callable[[str], None],
    exercises: Sequence[Exercise],
) -> list[Row]:
    """A row for each exercise, up to the first that fails or cannot begin. `previous`: the image
    that UPGRADE begins with. `say` is told of the progress."""
    return _Series(form, image, previous, seed, say).run(exercises)


class _Series:
    def __init__(
        self, form: str, image: str, previous: str, seed: int, say: Callable[[str], None]
    ) -> None:
        self._previous = previous
        self._seed = seed
        self._say = say
        self._home = Path(tempfile.mkdtemp(prefix="taskq-kubernetes-"))
        self._installation = FORMS[form](f"lab-{form}-{secrets.token_hex(2)}", self._home, image)
        self._kills: list[Kill] = []

    def run(self, exercises: Sequence[Exercise]) -> list[Row]:
        installation, rows, verdict = self._installation, [], Verdict()
        namespace, history = installation.namespace, self._home / "history.jsonl.gz"
        lab.recycle_volumes()
        with watching(namespace) as watch, ExitStack() as stack:
            stack.callback(installation.remove, wait=False)
            try:
                self._install(previous=exercises[0] is UPGRADE)
                pod = clients(
                    f"{namespace}-clients", installation.image, self._home, installation.environment
                )
                scene = Scene(installation, watch, stack.enter_context(pod))
                scene.whole()
                scene.clients.ask("start_load", self._seed)
                scene.clients.ask("start_probe")
                scene.clients.ask("served")
                for exercise in exercises:
                    rows.append(self._row(exercise))
                    rows[-1].update(self._play(scene, exercise))
                    self._say(told(rows[-1]))
                self._say("Reading all tasks and checking the history ...")
                scene.clients.ask("stop")
                scene.clients.ask("save", str(history))
                self._judge(history, verdict)
            except lab.Failed as error:
                rows = rows or [self._row(exercises[0])]
                rows[-1]["error"] = str(error)
            if verdict.violations or "error" in rows[-1] or os.environ.get("LAB_KEEP"):
                (self._home / "nodes.log").write_text(watch.logs())
                with suppress(lab.Failed):
                    (self._home / "objects.txt").write_text(installation.kubectl("describe", "all"))
                self._say(f"Logs and other evidence are kept in {self._home}.")
            else:
                shutil.rmtree(self._home)
        return rows if "error" in rows[-1] else [{**row, **verdict.columns()} for row in rows]

    def _install(self, *, previous: bool) -> None:
        installation = self._installation
        self._say(f"Installing in the namespace {installation.namespace} ...")
        installation.create_namespace()
        if previous:
            old = Kustomize(installation.namespace, self._home, installation.image)
            old.install_previous(self._previous)
        else:
            installation.issue_certificate()
            installation.apply()

    def _row(self, exercise: Exercise) -> Row:
        form = self._installation.form
        about = {"exercise": exercise.name, "form": form, "seed": self._seed}
        return {**stamp(), **about, "kubernetes": lab.version()}

    def _play(self, scene: Scene, exercise: Exercise) -> Row:
        """Times are in seconds; README.md explains the columns."""
        scene.watch.alarms()
        began = time.monotonic()
        exercise.play(scene)
        ended = time.monotonic()
        self._kills.append(Kill(began, exercise.name, {}, served=True, over=ended))
        seen = scene.clients.ask("measure", began)
        if seen["failed"]:
            raise lab.Failed(f"{seen['failed']} probes were not acknowledged")
        starts = [(one.started, one.ready) for one in scene.watch.started(began) if one.ready]
        # Containers that started while there was no service.
        during = [at for at, _ in starts if 0 < seen["gap_end"] - at < seen["gap"]]
        alarms, to_wall = scene.watch.alarms(), time.time() - time.monotonic()
        return {
            "took": round(ended - began, 1),
            "gap": round(seen["gap"], 3),
            "gap_ended": f"{datetime.fromtimestamp(seen['gap_end'] + to_wall, UTC):%H:%M:%S.%f}"[
                :-3
            ],
            "ready": sorted(round(ready - started, 1) for started, ready in starts),
            "service": round(seen["gap_end"] - min(during), 1) if len(during) > 1 else None,
            "tasks": seen["tasks"],
            "false_alarms": {
                text: n for text, n in alarms.items() if exercise.is_false_alarm(text)
            },
            "load_average": round(os.getloadavg()[0], 1),
        }

    def _judge(self, path: Path, verdict: Verdict) -> None:
        history = History.load(path)
        history.kills = self._kills
        verdict.judge(history)
        if verdict.violations:
            history.save(path)

"""Runs a series of exercises on one installation under continuous load, and checks the history.

    install -> load -> exercise, exercise ... -> load ends -> read all tasks -> check the history

The checkers need the whole history of a cluster, so all exercises of a series share their verdict.
"""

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
from chaos.kubernetes import images, lab
from chaos.kubernetes.exercises.catalog import UPGRADE, Exercise
from chaos.kubernetes.exercises.clients import clients
from chaos.kubernetes.exercises.gitops import PostRendered, Pruned, Synced
from chaos.kubernetes.exercises.helm import Helm
from chaos.kubernetes.exercises.installation import Installation
from chaos.kubernetes.exercises.kustomize import Kustomize
from chaos.kubernetes.exercises.record import Row, passed, told
from chaos.kubernetes.exercises.scene import Scene
from chaos.kubernetes.exercises.watch import Watch, watching
from chaos.live.verdict import Verdict
from chaos.stamp import stamp

# After a longer gap the logs are kept.
GAP_SECS = 0.5
HISTORY = "history.jsonl.gz"
FORMS: dict[str, type[Installation]] = {
    one.form: one for one in (Kustomize, Helm, PostRendered, Synced, Pruned)
}


def run_series(
    form: str,
    image: str,
    seed: int,
    say: Callable[[str], None],
    exercises: Sequence[Exercise],
) -> list[Row]:
    """A row for each exercise, up to the first that fails or cannot begin.
    `say` is told of the progress."""
    return _Series(form, image, seed, say).run(exercises)


class _Series:
    def __init__(self, form: str, image: str, seed: int, say: Callable[[str], None]) -> None:
        self._seed = seed
        self._say = say
        self._home = Path(tempfile.mkdtemp(prefix="taskq-kubernetes-"))
        self._installation = FORMS[form](f"lab-{form}-{secrets.token_hex(2)}", self._home, image)
        self._kills: list[Kill] = []

    def run(self, exercises: Sequence[Exercise]) -> list[Row]:
        installation, rows = self._installation, [self._row(exercises[0])]
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, self._home)
            watch = stack.enter_context(watching(installation.namespace))
            stack.callback(installation.remove, wait=False)
            try:
                scene = self._begin(stack, watch, previous=exercises[0] is UPGRADE)
                for place, exercise in enumerate(exercises):
                    rows[place:] = [self._row(exercise)]
                    rows[place].update(self._play(scene, exercise))
                    self._say(told(rows[place]))
                columns = self._judge(scene).columns()
                rows = [{**row, **columns} for row in rows]
            except lab.Failed as error:
                rows[-1]["error"] = str(error)
            if any(not passed(row) or row["false_alarms"] or row["gap"] > GAP_SECS for row in rows):
                self._keep_evidence(watch)
        return rows

    def _begin(self, stack: ExitStack, watch: Watch, *, previous: bool) -> Scene:
        installation = self._installation
        self._say(f"Installing in the namespace {installation.namespace} ...")
        lab.recycle_volumes()
        installation.create_namespace()
        installation.issue_certificate()
        if previous:
            images.load(image := images.build_previous())
            installation.install_previous(image)
        else:
            installation.apply()
        namespace = f"{installation.namespace}-clients"
        pod = clients(namespace, installation.image, self._home, installation.environment)
        scene = Scene(installation, watch, stack.enter_context(pod))
        scene.whole()
        scene.clients.ask("start_load", self._seed)
        scene.clients.ask("start_probe")
        scene.clients.ask("served")
        return scene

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
        # The alarms of the previous version are not this one's.
        alarms = scene.watch.alarms(started_since=began if exercise is UPGRADE else 0.0)
        to_wall = time.time() - time.monotonic()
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

    def _judge(self, scene: Scene) -> Verdict:
        self._say("Reading all tasks and checking the history ...")
        path, verdict = self._home / HISTORY, Verdict()
        scene.clients.ask("stop")
        scene.clients.ask("save", str(path))
        history = History.load(path)
        history.kills = self._kills
        verdict.judge(history)
        if verdict.violations:
            history.save(path)
        else:
            path.unlink()
        return verdict

    def _keep_evidence(self, watch: Watch) -> None:
        folder = Path(tempfile.mkdtemp(prefix=f"taskq-{self._installation.namespace}-"))
        (folder / "nodes.log").write_text(watch.logs(), "utf-8")
        with suppress(FileNotFoundError):
            shutil.move(self._home / HISTORY, folder)
        with suppress(lab.Failed):
            described = self._installation.kubectl("describe", "all,pvc")
            (folder / "objects.txt").write_text(described, "utf-8")
        self._say(f"The nodes' logs are kept in {folder}.")

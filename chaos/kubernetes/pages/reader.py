"""Simulates a user who follows the guides, with one shell in a copy of `deploy/k8s`."""

import re
import select
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from chaos.kubernetes import lab
from chaos.kubernetes.pages.steps import Command, File, steps_of

FOLDER = Path("deploy/k8s")
# Pages change the context, so the reader has a kubeconfig of its own.
_BEGIN = """set -o pipefail
cp "$KUBECONFIG" ../kubeconfig && chmod 600 ../kubeconfig
export KUBECONFIG="$PWD/../kubeconfig" PATH="$PATH":{programs}"""


class Reader:
    """Follows pages, with each pattern of `substitutions` replaced by its value in the pages and in
    the manifests."""

    def __init__(
        self, shell: subprocess.Popen[str], home: Path, substitutions: Mapping[str, str]
    ) -> None:
        self._shell = shell
        self._home = home
        self._substitutions = substitutions

    def follow(self, name: str) -> None:
        """Plays the page `name` of deploy/k8s. Raises Failed."""
        page = (lab.ROOT / FOLDER / name).read_text("utf-8")
        for step in steps_of(substituted(page, self._substitutions)):
            try:
                if isinstance(step, File):
                    self.save(step)
                elif isinstance(step, Command):
                    self.check(step)
            except lab.Failed as error:
                raise lab.Failed(f"{FOLDER / name}:{step.line}: {error}") from None

    def save(self, file: File) -> None:
        """Edits a file in the reader's folder."""
        path = self._home / "work" / file.name
        path.write_text(file.merged_into(path.read_text("utf-8") if path.exists() else ""), "utf-8")

    def check(self, command: Command) -> None:
        """Runs a command and compares its output. Raises Failed."""
        began = time.monotonic()
        printed = self.type(command.text)
        print(f"{time.monotonic() - began:6.1f} s  $ {command.text.splitlines()[0]}", flush=True)
        if not command.matches(printed):
            raise lab.Failed(f"`{command.text}` printed:\n{printed}\nand not:\n{command.output}")

    def type(self, text: str) -> str:
        """Runs `text` in the shell, and returns its standard output. Raises Failed, also if
        Kubernetes warns."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        # Kept apart, because `kubectl exec` does not preserve the order between them.
        output, errors = self._home / "output", self._home / "errors"
        redirected = f"</dev/null >{shlex.quote(str(output))} 2>{shlex.quote(str(errors))}"
        self._shell.stdin.write(f"eval {shlex.quote(text)} {redirected}; echo $?\n")
        self._shell.stdin.flush()
        if not select.select([self._shell.stdout], [], [], lab.TIMEOUT_SECS)[0]:
            problem = f"did not finish within {lab.TIMEOUT_SECS:g} s"
        elif (code := self._shell.stdout.readline().strip()) != "0":
            problem = f"exited with {code}" if code else "ended the shell"
        elif re.search(r"(?m)^Warning: ", errors.read_text("utf-8")):
            problem = "warned"
        else:
            return output.read_text("utf-8")
        printed = output.read_text("utf-8") + errors.read_text("utf-8")
        raise lab.Failed(f"`{text}` {problem}:\n{printed}")


def substituted(text: str, substitutions: Mapping[str, str]) -> str:
    """`text` with each pattern replaced by its value, in order."""
    for written, real in substitutions.items():
        text = re.sub(written, real, text)
    return text


@contextmanager
def new_reader(
    substitutions: Mapping[str, str], environment: Mapping[str, str]
) -> Iterator[Reader]:
    """A reader who has `kubectl`, `helm` and this environment's `taskq`."""
    with tempfile.TemporaryDirectory(prefix="taskq-pages-") as folder:
        home = Path(folder)
        copy = shutil.copytree(lab.ROOT / FOLDER, home / "work" / FOLDER)
        for path in copy.rglob("*.yaml"):
            path.write_text(substituted(path.read_text("utf-8"), substitutions), "utf-8")
        command, pipe = lab.inside("bash", env={"LANG": "C.UTF-8", **environment}), subprocess.PIPE
        with lab.process(command, cwd=home / "work", stdin=pipe, stdout=pipe) as shell:
            somebody = Reader(shell, home, substitutions)
            somebody.type(_BEGIN.format(programs=shlex.quote(str(Path(sys.executable).parent))))
            yield somebody

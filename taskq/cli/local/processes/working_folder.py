"""Finds the currently deployed release of the app that `taskq up MODULE:APP` runs.

Many deployment tools put each release in its own folder, and point a symbolic link at the active
release. `taskq up` keeps running across deploys. It must therefore follow that link again whenever
it starts a child process.
"""

import os
import re
import sys
from pathlib import Path

from taskq.cli.command import Failure

# The conventional name of the link to the active release.
CURRENT = "current"


class WorkingFolder:
    """The command's working folder.

    If there is a link to the active release, `path` goes through that link. For example, `path` is
    /srv/shop/current instead of /srv/shop/releases/7, and so stays correct after a deploy.
    """

    def __init__(self) -> None:
        self.path = Path.cwd()
        # Maps a folder as it was at start-up (/srv/shop/releases/7) to the path that stays correct
        # after a deploy (/srv/shop/current). There are at most two entries: one for the virtual
        # environment, and one for the release.
        self._stable_paths: dict[Path, Path] = {}
        link = _find_release_link(self.path)
        if link is not None:
            self.path = link / self.path.relative_to(link.resolve())
        # In a virtual environment, this program is ENVIRONMENT/bin/taskq. The comparison with
        # `sys.prefix` confirms that the folder two levels up really is the running environment.
        environment = (self.path / sys.argv[0]).parent.parent
        if environment.resolve() == Path(sys.prefix).resolve():
            self._stable_paths[Path(sys.prefix)] = environment
        if link is not None:
            self._stable_paths[link.resolve()] = link

    def follow(self, path: str) -> str:
        """Translates a path from the time of start-up to its equivalent in the current deploy.

        For example, /srv/shop/releases/7/lib becomes /srv/shop/releases/8/lib. The result avoids
        the link, so that a later deploy does not affect a running worker. Only paths within the
        release or the virtual environment are changed.
        """
        for initial, stable in self._stable_paths.items():
            for root in (initial, stable):
                if Path(path).is_relative_to(root):
                    return str(stable.resolve() / Path(path).relative_to(root))
        return path

    def follow_in_text(self, text: str) -> str:
        """Translates the paths that a text, such as a shell command, has from the first release.

        A path through the link is left alone, because it already leads to the current deploy.
        """
        moved = {
            str(initial): str(stable.resolve())
            for initial, stable in self._stable_paths.items()
            if initial.resolve() != stable.resolve()
        }
        if not moved:
            return text
        folders = "|".join(map(re.escape, moved))
        return re.sub(rf"(?<![\w./-])({folders})(?![\w.-])", lambda found: moved[found[0]], text)

    def python(self) -> str:
        """Returns the path of the Python interpreter in the currently deployed environment."""
        interpreter = self.follow(sys.executable)
        if os.path.lexists(interpreter):
            return interpreter
        # A name such as "python3.12" is missing if the new environment has another version.
        return str(Path(interpreter).with_name("python"))

    def variables(self) -> dict[str, str]:
        """Returns PATH, PYTHONPATH and VIRTUAL_ENV, translated to the active release."""
        translated = {}
        for name in ("PATH", "PYTHONPATH", "VIRTUAL_ENV"):
            if name in os.environ:
                paths = os.environ[name].split(os.pathsep)
                translated[name] = os.pathsep.join(map(self.follow, paths))
        return translated

    def checked_data_folder(self, data: Path) -> Path:
        """Returns the resolved path of a data folder, after checking that it survives deploys.

        Raises Failure if the folder is inside a release, or if its path contains a broken link.
        """
        real = data.resolve()
        unresolved = Path(os.path.abspath(self.path / data))
        for path in (unresolved, *unresolved.parents):
            if path.is_symlink() and not path.exists():
                raise Failure(f"{path} is a link to a missing folder. Is its disk mounted?")
            # Assume that deploys change a link if it is named "current" or is the working folder.
            # Other links, such as a linked home folder, are harmless.
            is_release_link = path.is_symlink() and (path.name == CURRENT or path == self.path)
            if is_release_link and path.resolve() in real.parents:
                raise Failure(
                    f"{path} is a link, so a deploy that changes it would leave the tasks in"
                    f" {data} behind. {'Move that' if real.exists() else 'Choose a'} folder outside"
                    " of it, and name it with --data."
                )
        return real


def _find_release_link(real: Path) -> Path | None:
    """Returns a symbolic link to the folder `real` or to one of its parents, or None.

    If the user entered the folder through a link, the shell's PWD variable contains that link. A
    process supervisor does not set PWD, so each parent is also searched for a link named "current".
    """
    candidates = [parent / CURRENT for parent in real.parents]
    shell_folder = Path(os.environ.get("PWD", real))
    if shell_folder.is_absolute():
        candidates += [shell_folder, *shell_folder.parents]
    for link in candidates:
        if os.path.islink(link) and real.is_relative_to(os.path.realpath(link)):
            return link
    return None

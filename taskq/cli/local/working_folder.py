"""The working folder of `taskq up MODULE:APP`, which may be in a release behind a link."""

from __future__ import annotations

import os
from pathlib import Path

from taskq.cli.command import Failure

# What deployment tools call the link to the release that runs.
CURRENT = "current"


class WorkingFolder:
    """`path` leads through the link, if there is one, and so into each later release."""

    def __init__(self) -> None:
        self.path = Path.cwd()
        self._link = _link_to(self.path)
        self._first = self._link and self._link.resolve()
        if self._link and self._first:
            self.path = self._link / self.path.relative_to(self._first)

    def follow(self, path: str) -> str:
        """For a path in the first release, the same one in today's. Other paths stay."""
        if self._link and self._first and Path(path).is_relative_to(self._first):
            return str(self._link.resolve() / Path(path).relative_to(self._first))
        return path

    def lasting(self, data: Path) -> Path:
        """The real path of a data folder. Raises Failure if a deploy would leave it behind."""
        link, named = self._link, Path(os.path.abspath(self.path / data))
        # Other links further up, such as that of a home folder, are not changed by deploys.
        is_release = link == self.path or (link and link.name == CURRENT)
        real = data.resolve()
        if link and is_release and named.is_relative_to(link) and link.resolve() in real.parents:
            raise Failure(
                f"{link} is a link, so a deploy that changes it would leave the tasks in {data}"
                " behind. Choose a folder outside of it with --data."
            )
        return real


def _link_to(real: Path) -> Path | None:
    """A supervisor changes the folder without setting PWD, so only the name can tell then."""
    named = Path(os.environ.get("PWD", real))
    in_name = (named, *named.parents) if named.is_absolute() else ()
    for link in (*(parent / CURRENT for parent in real.parents), *in_name):
        if os.path.islink(link) and real.is_relative_to(os.path.realpath(link)):
            return link
    return None

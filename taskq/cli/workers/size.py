"""Sizes on the command line: 500MB, 1.5GiB, or a number of bytes."""

from __future__ import annotations

import re
from typing import Any

import click

_UNITS = {"": 1, "b": 1}
_UNITS |= {f"{letter}b": 1000**power for power, letter in enumerate("kmgt", 1)}
_UNITS |= {f"{letter}ib": 1024**power for power, letter in enumerate("kmgt", 1)}


class Size(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A size in bytes."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Bytes. Fails with what is allowed."""
        if isinstance(value, int):
            return value
        found = re.fullmatch(r"(\d+(?:\.\d+)?)\s*([a-z]*)", value.strip().lower())
        if found is None or found[2] not in _UNITS or not (size := _bytes(found)):
            self.fail(
                f"{value!r} is not a valid size; write 500MB, 2GiB or a number of bytes.",
                param,
                ctx,
            )
        return size


def _bytes(found: re.Match[str]) -> int:
    return int(float(found[1]) * _UNITS[found[2]])


SIZE = Size()

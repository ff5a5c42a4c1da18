"""Every row of the table of attacks, for seconds: nobody gets in, and nothing is worse after."""

import asyncio
from pathlib import Path

import pytest

from chaos.attack import page
from chaos.attack.__main__ import SHORT
from chaos.attack.rows import PROTECTED, ROWS, Row
from chaos.attack.run import run

GATEWAY = [row for row in ROWS if row.form == "gateway"]
OUTSIDE = [row for row in ROWS if row.form == PROTECTED]
NODE = [row for row in ROWS if row not in GATEWAY + OUTSIDE]


@pytest.mark.slow
@pytest.mark.timeout(120)
@pytest.mark.parametrize(
    "rows",
    [
        pytest.param(GATEWAY, id="gateway"),
        pytest.param(NODE, id="node"),
        pytest.param(OUTSIDE, id="protected", marks=pytest.mark.root),
    ],
)
def test_nobody_gets_in(tmp_path: Path, rows: list[Row]) -> None:
    told = asyncio.run(run(tmp_path, rows, SHORT, beside=True))
    assert not page.wrong(told), page.wrong(told)
    assert [row["name"] for row in told["rows"]] == [row.name for row in rows]
    assert all(row["attempts"] == row["refused"] > 0 for row in told["rows"])
    assert all(row["served"] for row in told["rows"])

"""Programs with other hash seeds, and the command line, make the same key of the same call."""

import json

import pytest

pytestmark = pytest.mark.slow

APP = """
import msgspec, pydantic
app = taskq.App(queue=os.environ["Q"])

class Filter(pydantic.BaseModel):
    tags: set[str]

class Columns(msgspec.Struct):
    names: frozenset[str]

@app.task(name="export", unique=True, lane=lambda where: min(where.tags))
def export(where: Filter, columns: Columns, users: set[str]): ...
"""
SUBMIT = """
from shop import *
words = set("abcdefgh")
print(export.submit(Filter(tags=words), Columns(frozenset(words)), words).id)
"""


def test_one_task_for_all(lab):
    lab.write(shop=APP)
    ids = set()
    for seed in "12":
        assert lab.start("-c", SUBMIT, PYTHONHASHSEED=seed).wait(30) == 0, lab.log()
        ids.add(lab.log().strip())
    words = list("hgfedcba")
    given = json.dumps({"users": words, "where": {"tags": words}, "columns": {"names": words}})
    command = ("submit", "--app", "shop:app", "export", "--json-args", given, "--json")
    assert lab.start("-m", "taskq.cli", *command).wait(30) == 0, lab.log()
    assert [json.loads(lab.log())] == [{"id": one, "joined": True} for one in ids]

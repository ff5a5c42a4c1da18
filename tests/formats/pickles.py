"""Freezes pickles of the public values, as a user's cache or session store would hold them.

    python -m tests.formats.pickles VERSION

This writes `pickled/VERSION.json` with whichever taskq is first on the path. It uses only public
names, so it also runs on every release. `tests/formats/make.py` calls it for a new release.
"""

import base64
import dataclasses
import enum
import inspect
import json
import pickle  # noqa: TID251
import sys
from pathlib import Path

import taskq

FOLDER = Path(__file__).with_name("pickled")

app = taskq.App(queue="shop")


@app.task(name="double")
def double(number: int) -> int:
    return 2 * number


def spec_of_double(number):
    return double.spec(number)


def public_classes():
    """Returns the classes that this version exports, by name."""
    values = {name: getattr(taskq, name) for name in taskq.__all__}
    return {name: value for name, value in values.items() if inspect.isclass(value)}


def field_names(kind):
    """Returns the fields of a dataclass or a named tuple, and nothing for another class."""
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    return list(getattr(kind, "_fields", ()))


def records():
    """Returns a sample of each record, in which every field holds its own name."""
    return {
        name: kind(**{field: field for field in field_names(kind)})
        for name, kind in public_classes().items()
        if field_names(kind) and kind is not taskq.TaskSpec
    }


def errors():
    """Returns a sample of each exception."""
    arguments = {
        "RequestRefused": ("QUEUE_FULL", "the message", 1.5),
        "TaskError": ("the id", "the message"),
        "DecryptionError": ("the message", "the key"),
        "Pause": ("the-limit", 30),
        "StepFailed": ("the step", "ValueError", "the text"),
    }
    if hasattr(taskq, "FailedSubmit"):
        arguments["PipelineFailed"] = ([taskq.FailedSubmit(*taskq.FailedSubmit._fields)], 3)
    samples = {}
    for name, kind in public_classes().items():
        if issubclass(kind, BaseException):
            known = [base.__name__ for base in kind.__mro__ if base.__name__ in arguments]
            samples[name] = kind(*arguments[known[0]] if known else ["the message"])
    return samples


def graphs():
    """Returns a graph of each kind."""
    graph = taskq.Graph()
    first = graph.add(double.spec(1), name="first")
    graph.add(double.spec(first.value), after=first)
    return {
        "graph with a placeholder": graph,
        "group": taskq.group(double.spec(1), double.spec(2)),
        "chain": taskq.chain(double.spec(1), spec_of_double),
        "chain with a group": taskq.chain(double.spec(1), taskq.group(spec_of_double)),
        "graph with options": taskq.group(double.spec(1)).options(priority="high"),
    }


def samples():
    """Returns the values to pickle, by name. A version leaves out those that it lacks."""
    found = records() | errors()
    for name, kind in public_classes().items():
        if issubclass(kind, enum.Enum):
            found[name] = next(iter(kind))
    found["TaskSpec"] = taskq.TaskSpec(queue="shop", payload=b"bytes", priority="high", delay=5)
    if hasattr(taskq, "Piece"):
        found["Piece"] = taskq.Piece("the text")
        for attribute in taskq.Piece.__slots__:
            setattr(found["Piece"], attribute, attribute)
    if hasattr(taskq, "Signal"):
        found["Signal"] = taskq.Signal("paid", int)
    if hasattr(taskq, "Value"):
        found["Value"] = taskq.Value("stage", str)
    if hasattr(taskq, "group"):
        found |= graphs()
    return found


def facts_of(value):
    """Returns what a program can read from a value, as texts by attribute."""
    names = [name for name in dir(value) if not name.startswith("_")]
    own_names = [name for name in names if not isinstance(getattr(type(value), name, 0), property)]
    attributes = {name: getattr(value, name) for name in own_names + field_names(type(value))}
    facts = {name: repr(found) for name, found in attributes.items() if not callable(found)}
    if isinstance(value, str):
        facts["str()"] = str(value)
    return facts


def freeze(version):
    """Writes the pickle and the facts of each sample."""
    frozen = {}
    for name, value in samples().items():
        data = pickle.dumps(value)
        facts = facts_of(pickle.loads(data))
        frozen[name] = {"pickle": base64.b64encode(data).decode(), "facts": facts}
    lines = [f"{json.dumps(name)}: {json.dumps(frozen[name])}" for name in sorted(frozen)]
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / f"{version}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")


if __name__ == "__main__":
    # Import this file under its real name, which the pickles must contain instead of `__main__`.
    from tests.formats import pickles

    pickles.freeze(sys.argv[1])

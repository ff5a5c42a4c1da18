"""Prints the public interface of the `taskq` that Python finds, as JSON. It also runs on releases.

The document maps each name to its facts. A later version may have more names, and more facts.
"""

import enum
import importlib
import inspect
import json
import sys
from pathlib import Path

import click
import django
from django.conf import settings

import taskq
from taskq.cli.main import cli

MODULES = (
    *("taskq", "taskq.app", "taskq.client", "taskq.worker", "taskq.testing", "taskq.outbox"),
    *("taskq.contrib.django", "taskq.contrib.sqlalchemy", "taskq.contrib.pydantic_ai"),
)
PROTOCOLS = "call enter exit aenter aexit iter aiter next anext await getitem contains len"
SPECIAL = {f"__{name}__" for name in PROTOCOLS.split()}


def of_function(name, function):
    parameters = [
        one for one in inspect.signature(function).parameters.values() if one.name != "self"
    ]
    facts, required = [], []
    for place, one in enumerate(parameters):
        if one.kind is one.VAR_POSITIONAL:
            facts.append("takes *args")
        elif one.kind is one.VAR_KEYWORD:
            facts += [f"takes {keyword}=" for keyword in _keywords(function, one)]
        else:
            label = f"argument {place}" if one.kind is one.POSITIONAL_ONLY else one.name
            if one.kind is not one.KEYWORD_ONLY:
                facts.append(f"takes {label} at place {place}")
            if one.kind is not one.POSITIONAL_ONLY:
                facts.append(f"takes {label}=")
            if one.default is one.empty:
                required.append(label)
            elif isinstance(one.default, str | bytes | int | float):
                facts.append(f"{label} defaults to {one.default!r}")
    yield name, {"facts": facts, "required": required}


def _keywords(function, parameter):
    """The keys of `**options: Unpack[Options]`."""
    if not str(parameter.annotation).startswith("Unpack["):
        return ["**"]
    # The function's own module may import the class only for type checkers.
    name = parameter.annotation.removeprefix("Unpack[").removesuffix("]")
    ours = [vars(module) for key, module in sys.modules.items() if key.startswith("taskq.")]
    return next(
        one[name] for one in (inspect.unwrap(function).__globals__, *ours) if name in one
    ).__annotations__


def of_class(name, kind):
    ours = [base for base in kind.__mro__ if base.__module__.startswith("taskq")]
    public = [base for base in kind.__mro__ if base not in ours or base.__name__ in taskq.__all__]
    facts = [f"is a {base.__name__}" for base in public[1:]]
    members = {one for base in ours for one in (*vars(base), *inspect.get_annotations(base))}
    for member in members:
        if not member.startswith("_") or member in SPECIAL:
            yield from of_value(f"{name}.{member}", getattr(kind, member, None))
    if issubclass(kind, enum.Enum):
        facts += [f"{one.name} is {one.value!r}" for one in kind]
    elif inspect.isfunction(kind.__init__) or hasattr(kind, "_fields"):
        yield from of_function(f"{name}()", kind if issubclass(kind, tuple) else kind.__init__)
    yield name, {"facts": facts}


def of_value(name, value):
    if inspect.isfunction(inspect.unwrap(value)) or inspect.ismethod(value):
        yield from of_function(name, value)
    else:
        yield name, {}


def of_command(name, command):
    facts, required = [], []
    # A group without a subcommand runs `list`.
    parameters = getattr(command, "commands", {}).get("list", command).params
    arguments = [one for one in parameters if isinstance(one, click.Argument)]
    for one in parameters:
        labels = [f"argument {arguments.index(one)}"] if one in arguments else one.opts
        required += labels[:1] if one.required and one in command.params else []
        for label in (*labels, *one.secondary_opts):
            facts.append(f"takes {label}" + " alone" * getattr(one, "is_flag", False))
            facts += [f"takes {label} {choice}" for choice in getattr(one.type, "choices", ())]
            if one.multiple or one.nargs == -1:
                facts.append(f"takes {label} many times")
            if one.envvar:
                facts.append(f"reads {label} from {one.envvar}")
    yield name, {"facts": facts, "required": required}
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from of_command(f"{name} {word}", command.get_command(context, word))


def interface(root):
    for name in MODULES:
        path = root.joinpath(*name.split("."))
        if path.is_dir() or path.with_suffix(".py").exists():
            module = importlib.import_module(name)
            for public in module.__all__:
                value = getattr(module, public)
                describe = of_class if inspect.isclass(value) else of_value
                yield from describe(f"{name}.{public}", value)
    yield from of_command("$ taskq", cli)


if __name__ == "__main__":
    assert Path(taskq.__file__).parents[1] == Path(sys.argv[1]), taskq.__file__
    settings.configure()
    django.setup()
    json.dump(dict(interface(Path(sys.argv[1]))), sys.stdout)

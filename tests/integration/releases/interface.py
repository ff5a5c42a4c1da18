"""Prints the public interface of the `taskq` that Python finds, as JSON. It also runs on releases.

The document maps each name to its facts. A later version may have more names, and more facts.
"""

import annotationlib
import enum
import importlib
import inspect
import json
import re
import sys
from pathlib import Path

import click
import django
from django.conf import settings

import taskq
from taskq.cli.main import cli

MODULES = (
    *("taskq", "taskq.testing", "taskq.outbox"),
    *("taskq.contrib.django", "taskq.contrib.sqlalchemy", "taskq.contrib.pydantic_ai"),
)
PROTOCOLS = "call enter exit aenter aexit iter aiter next anext await getitem contains len"
SPECIAL = {f"__{name}__" for name in PROTOCOLS.split()}


def of_function(name, function):
    signature = inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    parameters = [parameter for name, parameter in signature.parameters.items() if name != "self"]
    facts = []
    required = []
    for place, parameter in enumerate(parameters):
        if parameter.kind is parameter.VAR_POSITIONAL:
            facts.append("takes *args")
        elif parameter.kind is parameter.VAR_KEYWORD:
            facts += [f"takes {keyword}=" for keyword in _keywords(function, parameter)]
        else:
            label = (
                f"argument {place}"
                if parameter.kind is parameter.POSITIONAL_ONLY
                else parameter.name
            )
            if parameter.kind is not parameter.KEYWORD_ONLY:
                facts.append(f"takes {label} at place {place}")
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                facts.append(f"takes {label}=")
            if parameter.default is parameter.empty:
                required.append(label)
            elif isinstance(parameter.default, str | bytes | int | float):
                facts.append(f"{label} defaults to {parameter.default!r}")
    yield name, {"facts": facts, "required": required}


def _keywords(function, parameter):
    """The keys of `**options: Unpack[Options]`."""
    unpacked = re.search(r"Unpack\[(?:\w+\.)*(\w+)\]", str(parameter.annotation))
    if unpacked is None:
        return ["**"]
    # The function's own module may import the class only for type checkers.
    name = unpacked[1]
    ours = [vars(module) for key, module in sys.modules.items() if key.startswith("taskq.")]
    return next(
        namespace[name]
        for namespace in (inspect.unwrap(function).__globals__, *ours)
        if name in namespace
    ).__annotations__


def of_class(name, kind):
    ours = [base for base in kind.__mro__ if base.__module__.startswith("taskq")]
    public = [base for base in kind.__mro__ if base not in ours or base.__name__ in taskq.__all__]
    facts = [f"is a {base.__name__}" for base in public[1:]]
    members = {
        member_name
        for base in ours
        for member_name in (*vars(base), *inspect.get_annotations(base))
    }
    for member in members:
        if not member.startswith("_") or member in SPECIAL:
            yield from of_value(f"{name}.{member}", getattr(kind, member, None))
    if issubclass(kind, enum.Enum):
        facts += [f"{enum_member.name} is {enum_member.value!r}" for enum_member in kind]
    elif inspect.isfunction(kind.__init__) or hasattr(kind, "_fields"):
        yield from of_function(f"{name}()", kind if issubclass(kind, tuple) else kind.__init__)
    yield name, {"facts": facts}


def of_value(name, value):
    if inspect.isfunction(inspect.unwrap(value)) or inspect.ismethod(value):
        yield from of_function(name, value)
    else:
        yield name, {}


def of_command(name, command):
    facts = []
    required = []
    # A group without a subcommand runs `list`.
    parameters = getattr(command, "commands", {}).get("list", command).params
    arguments = [parameter for parameter in parameters if isinstance(parameter, click.Argument)]
    for parameter in parameters:
        labels = (
            [f"argument {arguments.index(parameter)}"] if parameter in arguments else parameter.opts
        )
        required += labels[:1] if parameter.required and parameter in command.params else []
        for label in (*labels, *parameter.secondary_opts):
            facts.append(f"takes {label}" + " alone" * getattr(parameter, "is_flag", False))
            facts += [
                f"takes {label} {choice}" for choice in getattr(parameter.type, "choices", ())
            ]
            if parameter.multiple or parameter.nargs == -1:
                facts.append(f"takes {label} many times")
            if parameter.envvar:
                facts.append(f"reads {label} from {parameter.envvar}")
    yield name, {"facts": facts, "required": required}
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from of_command(f"{name} {word}", command.get_command(context, word))


def interface():
    for name in MODULES:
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
    json.dump(dict(interface()), sys.stdout)

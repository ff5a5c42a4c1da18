"""Gives a task that is submitted by name the published options that its submit has not given.

The result equals that of `task.options(...).submit(...)` in the function's own app. Unlike
`PublishedFunction.spec`, this takes a finished command, and does not validate its arguments,
because the caller may be newer than the workers. `taskq/client/submitting/lookups.py` calls it.
"""

from collections.abc import Mapping
from functools import lru_cache
from inspect import Parameter
from typing import Any, NamedTuple

from taskq.app.given_options import MADE_OF_ARGUMENTS, GivenOptions
from taskq.catalogue.function import MustBeGiven, read_function
from taskq.client.submitting.lookups import Completed, Lookups
from taskq.client.submitting.marks import IMPLIED_KEY, OPTION_OF_FIELD
from taskq.client.submitting.options import OPTION_OF_TERM, OPTIONS, options_in
from taskq.errors import ErrorCode, InvalidRequest
from taskq.functions.function import PayloadError, arguments
from taskq.limits import HEADER_COUNT_MAX, HIDE_ARGS_HEADER
from taskq.messages.catalogue import Function
from taskq.messages.flow import NewTask, Submit
from taskq.messages.undos import UNDO_HEADER
from taskq.typed.codec import CONTENT_TYPE_HEADER, CONTENT_TYPE_JSON, JSON, codec_of

# The options that a task cannot go without. A tag that cannot be computed is left out instead.
_KEYS = ("unique", "lane")
# Stands for the arguments that the caller has, but the published function does not have yet.
_FURTHER = {
    "name": "_further_arguments",
    "kind": "var_keyword",
    "required": False,
    "schema": {},
    "key_form": "plain",
}
_POSITIONAL_KINDS = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
# The number of combinations of given options that are cached for each function.
_PLAN_COUNT_MAX = 32


class _Plan(NamedTuple):
    """How to complete the tasks that give the same options."""

    # The function's options, changed by the given terms.
    settings: GivenOptions
    # A task with these options, or None if they depend on the task's arguments.
    template: Submit | None


class Completion:
    """The options of one published function. Raises RequestRefused if they cannot be read."""

    def __init__(self, function: Function) -> None:
        read_function(function)  # Validates the definition, which `_lenient` relies on.
        self._function = read_function(_lenient(function))
        self.has_options = bool(self._function.options or self._function.by_function)
        self._plan = lru_cache(_PLAN_COUNT_MAX)(self._new_plan)

    def complete(self, task: Submit, given: frozenset[str]) -> Completed:
        """Returns the task with the function's options, except those in `given`.

        Raises InvalidRequest if a unique key or a lane cannot be computed, or if the options
        conflict.
        """
        if not self.has_options:
            return Completed(task)
        terms = tuple(item for item in _terms_of(task).items() if item[0] in OPTION_OF_TERM)
        try:
            plan = self._plan(given, terms, HIDE_ARGS_HEADER in task.headers)
            template = plan.template or self._template(task, plan.settings)
            return Completed(_merged(task, template, given), uses_payload=plan.template is None)
        except MustBeGiven as error:
            if UNDO_HEADER in task.headers:  # A stored undo cannot be corrected, and must run.
                return self.complete(task, given.union(error.options))._replace(uses_payload=True)
            problem = f"{error}. Pass a value, or an empty one to do without"
        except (TypeError, ValueError, RecursionError) as error:
            if UNDO_HEADER in task.headers and not given.issuperset(_KEYS):
                return self.complete(task, given.union(_KEYS))._replace(uses_payload=True)
            problem = str(error).removeprefix(f"{task.name}: ")
        raise InvalidRequest(ErrorCode.INVALID_REQUEST.value, f"{task.name}: {problem}")

    def _template(self, task: Submit, settings: GivenOptions) -> Submit:
        """Returns a task without content, with the options that follow from `task`'s arguments."""
        named = self._arguments_of(task, settings)
        if named is None:
            reason = "it is made of arguments that cannot be read here"
            if (
                not self._function.is_raw
                and codec_of(task.headers.get(CONTENT_TYPE_HEADER)) is None
            ):
                reason += f" (JSON needs the header {CONTENT_TYPE_HEADER}={CONTENT_TYPE_JSON})"
            self._refuse_keys(settings, reason)
            return self._build(self._with_fixed_tags(settings), {}, {})
        return self._build(settings, named, task.headers)

    def _new_plan(
        self, given: frozenset[str], terms: tuple[tuple[str, str], ...], is_hidden: bool
    ) -> _Plan:
        function = self._function
        # An option that is given, but has no term, was given with its empty default.
        changes = {name: OPTIONS[name].default for name in given & {*OPTION_OF_TERM.values()}}
        changes |= options_in(dict(terms))
        has_own_key = "unique" in {*function.settings.required_options(), *function.by_function}
        if IMPLIED_KEY in given and changes.get("unique") and has_own_key:
            del changes["unique"]
        missing = [name for name in _KEYS if name in function.by_function and name not in changes]
        if missing:
            raise MustBeGiven(missing, "the app computes that by a function")
        if is_hidden or "hide_args" in given:
            changes["hide_args"] = is_hidden
        settings = function.settings.changed(changes, function.name)
        if function.is_encrypted:
            self._refuse_keys(settings, "the app encrypts the arguments of which it is made")
        if function.is_encrypted or is_hidden:  # A tag would show an argument.
            settings = self._with_fixed_tags(settings)
        if any(self._uses_arguments(settings, option) for option in MADE_OF_ARGUMENTS):
            return _Plan(settings, template=None)
        return _Plan(settings, self._build(settings, {}, {}))

    def _build(
        self, settings: GivenOptions, named: Mapping[str, Any], headers: Mapping[str, str]
    ) -> Submit:
        """Builds a template. A unique key may include context variables from the `headers`."""
        carried = {name: headers[name] for name in self._function.carried if name in headers}
        spec = settings.spec(self._function.name, b"", carried)
        self._function.add_keys(spec, settings, named, has_tags=True)
        return spec.command()

    def _uses_arguments(self, settings: GivenOptions, option: str) -> bool:
        return settings.names_in(option, self._function.key_serializer) != []

    def _refuse_keys(self, settings: GivenOptions, reason: str) -> None:
        """Raises MustBeGiven if the unique key or the lane is made of arguments."""
        missing = [option for option in _KEYS if self._uses_arguments(settings, option)]
        if missing:
            raise MustBeGiven(missing, reason)

    def _with_fixed_tags(self, settings: GivenOptions) -> GivenOptions:
        of_arguments = settings.names_in("tags", self._function.key_serializer) or ()
        fixed = [tag for tag in settings.tags if tag not in of_arguments]
        name = self._function.name
        return settings.changed({"tags": None}, name).changed({"tags": fixed}, name)

    def _arguments_of(self, task: Submit, settings: GivenOptions) -> dict[str, Any] | None:
        """Returns a task's arguments by name, or None if they cannot be read."""
        function = self._function
        if function.is_raw:
            return None
        try:
            args, kwargs = arguments(dict, task.payload, task.headers)  # `dict` is any function.
        except PayloadError:
            return None
        kinds = [argument.parameter.kind for argument in function.arguments.values()]
        count = sum(kind in _POSITIONAL_KINDS for kind in kinds)
        if len(args) > count and Parameter.VAR_POSITIONAL not in kinds:
            # The further arguments have no names yet, so they cannot be part of a key.
            if settings.names_in("unique", function.key_serializer) is None:
                return None
            args = args[:count]
        return function.by_name(args) | kwargs


def _lenient(function: Function) -> Function:
    """Returns a definition that accepts further and missing arguments, unless a key needs them."""
    data = JSON.decode(function.definition)
    for argument in data["arguments"]:
        if argument["required"]:
            argument.update(required=False, default_withheld=True)
    if all(argument["kind"] != _FURTHER["kind"] for argument in data["arguments"]):
        data["arguments"].append(_FURTHER)
    return function._replace(definition=JSON.encode(data))


def _terms_of(task: Submit) -> dict[str, str]:
    return task.terms if isinstance(task, NewTask) else {}


def _merged(task: Submit, template: Submit, given: frozenset[str]) -> Submit:
    """Returns the task with the template's terms and headers, and the fields not `given`."""
    fields = {
        field: getattr(template, field)
        for field, option in OPTION_OF_FIELD.items()
        if option not in given
    }
    headers = {**template.headers, **task.headers}
    if len(headers) > HEADER_COUNT_MAX:
        raise ValueError(f"headers: must be at most {HEADER_COUNT_MAX - 1}, because of hide_args")
    merged = task._replace(headers=headers, **fields)
    # Some terms, such as the fingerprint of an idempotency key, are not options.
    terms = {term: text for term, text in _terms_of(task).items() if term not in OPTION_OF_TERM}
    terms |= _terms_of(template)
    return NewTask(*merged)._replace(terms=terms) if terms or isinstance(task, NewTask) else merged


@lru_cache(maxsize=64)
def _completion_of(function: Function) -> Completion:
    return Completion(function)


Lookups.parse = _completion_of

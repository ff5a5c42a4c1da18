"""Reads and sets the signatures of functions that taskq derives from other functions."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Returns a function's signature. A name that is not defined yet becomes a `ForwardRef`."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def set_signature(function: Any, signature: inspect.Signature) -> None:
    """Makes `inspect.signature`, `help` and `typing.get_type_hints` report this signature."""
    annotations = {name: parameter.annotation for name, parameter in signature.parameters.items()}
    annotations["return"] = signature.return_annotation
    function.__signature__ = signature
    function.__annotations__ = {
        name: annotation
        for name, annotation in annotations.items()
        if annotation is not signature.empty
    }

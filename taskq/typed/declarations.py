"""Reads signatures and annotations without failing on names that are not defined yet.

An annotation is evaluated when it is accessed. The evaluation raises NameError
for a class that is defined later in the file, or imported under `TYPE_CHECKING`. The functions here
return such names as forward references instead.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def declared_signature(function: Callable[..., Any], *, follow: bool = True) -> inspect.Signature:
    """Returns a function's signature. `follow` is passed to `inspect` as `follow_wrapped`."""
    return inspect.signature(function, follow_wrapped=follow, annotation_format=Format.FORWARDREF)


def declared_annotations(kind: type) -> dict[str, Any]:
    """Returns the annotations in the body of a class, without those of its base classes."""
    return inspect.get_annotations(kind, format=Format.FORWARDREF)

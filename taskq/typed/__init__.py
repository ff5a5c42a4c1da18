"""Converts Python values to plain data and back, guided by a function's annotations.

Plain data is what JSON or msgpack can encode: None, numbers, strings, lists and so on. It contains
no type names, so a payload can only create objects of the classes that the function's annotations
name, and of a few standard ones such as `date`. This package does not depend on tasks.

A "shape" is the converter for one annotation. The main modules are:

- `shape`: the base class of all shapes, and their errors.
- `annotations`: builds the shape for an annotation.
- `signature`: converts all the arguments and the result of a function.
- `decorators`: finds the real signature of a decorated function.
- `scalars`, `containers`, `records`: shapes for single values, collections and dataclasses.
- `models`: shapes for pydantic and msgspec classes.
- `untyped`, `unannotated`: shapes for `Any`, and for values without a usable annotation.
- `notes`, `zones`, `unset`: carry a value's kind, time zone and unset fields beside its text.
- `multidicts`: refuses mappings with several values for a key.
- `lazy_text`: treats Django's lazy text as a string.
- `difference`: checks that a value would arrive unchanged.
- `columns`: proves that for many similar values at once.
- `misfits`: handles results that do not match their annotation.
- `reading`: makes repeated reads of the same data return equal values.
- `order`: makes equal values produce identical data.
- `codec`: encodes plain data as bytes.
"""

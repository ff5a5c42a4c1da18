"""Turns Python values into plain data and back, as the annotations of a function say.

Plain data is what JSON or msgpack can write. It never names a type: a payload cannot make anything
that the function has not named. This package knows nothing of tasks.

signature decorators     the shapes of a function | the signature below its decorators
annotations shape        finds the shape of an annotation | what a shape is
scalars containers       the shapes of single values | of lists, dicts and unions
records models untyped   of dataclasses | of pydantic and msgspec | of values without a type
difference misfits       whether a value would arrive equal | results that would not
reading order            the same value from the same data | the same data from equal values
"""

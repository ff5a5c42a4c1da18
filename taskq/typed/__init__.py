"""Turns Python values into plain data and back, as the annotations of a function say.

Plain data is what JSON or msgpack can write. It never names a type: a payload cannot make anything
that the function has not named. This package knows neither tasks nor codecs.
"""

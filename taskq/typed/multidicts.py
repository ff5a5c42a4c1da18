"""Recognizes mappings with several values for a key, such as the forms of web frameworks.

Such a mapping shows only one value of each key to code that treats it as a dict.
"""

from collections.abc import Mapping

from taskq.typed.shape import Unstorable, kind_of, old_conversions

# The methods that return all values of a key: that of Django, Werkzeug and Starlette, that of
# aiohttp and WebOb, and that of httpx and Tornado.
_GETTERS = ("getlist", "getall", "get_list")


def refuse_repeated_keys(value: object) -> None:
    """Raises Unstorable for a mapping that would lose values as a dict."""
    if type(value) is dict or not isinstance(value, Mapping) or old_conversions.get():
        return
    for name in _GETTERS:
        get_all = getattr(type(value), name, None)
        if get_all and any(len(get_all(value, key)) > 1 for key in value):
            problem = (
                f"is {kind_of(value)} with several values for a key, and only one would arrive"
            )
            remedy = f"send a dict with the list that {name}(key) returns for each key"
            raise Unstorable(problem, remedy)

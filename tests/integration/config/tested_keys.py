"""Records which settings have a test of their effect. Tests declare that with `@acts`."""

from collections.abc import Callable

from cluster.config.model import keys

TESTED: dict[str, list[str]] = {}


def acts[Test: Callable[..., object]](*paths: str) -> Callable[[Test], Test]:
    """Returns a decorator that registers a test as showing the effect of these settings."""

    def mark(test: Test) -> Test:
        for path in paths:
            assert path in keys(), f"{test.__name__} tests {path}, which is no key"
            TESTED.setdefault(path, []).append(test.__name__)
        return test

    return mark

"""Defines the error for unusable certificate files, and a way to collect several such errors.

Nodes without certificates also load this module, so it must not import large libraries.
"""

from collections.abc import Iterator
from contextlib import contextmanager


class CertificatesRefused(Exception):
    """Certificate files cannot be used. The message names setting, file and reason."""


class Refusals:
    """Collects the errors of several files, to report all of them at once."""

    def __init__(self) -> None:
        self._reasons: list[str] = []

    @contextmanager
    def noted(self) -> Iterator[None]:
        """Collects a CertificatesRefused that is raised in the block."""
        try:
            yield
        except CertificatesRefused as refused:
            self._reasons.append(str(refused))

    def raise_all(self) -> None:
        """Raises CertificatesRefused with all reasons, if there are any."""
        if self._reasons:
            raise CertificatesRefused("; ".join(self._reasons))

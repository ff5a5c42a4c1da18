"""The page on which requests can be tried: `try.html`, which loads nothing from elsewhere."""

from __future__ import annotations

from base64 import b64encode
from hashlib import sha256
from importlib.resources import files

TRY_PAGE = files(__package__).joinpath("try.html").read_text("utf-8")


def _digest(tag: str) -> str:
    """The hash by which a browser knows the only script, or style, that may run."""
    content = TRY_PAGE.partition(f"<{tag}>")[2].partition(f"</{tag}>")[0]
    return f"'sha256-{b64encode(sha256(content.encode()).digest()).decode()}'"


TRY_HEADERS = {
    "Content-Security-Policy": (
        f"default-src 'none'; connect-src 'self'; script-src {_digest('script')};"
        f" style-src {_digest('style')}; base-uri 'none'; form-action 'none';"
        " frame-ancestors 'none'"
    ),
    "Referrer-Policy": "no-referrer",
}

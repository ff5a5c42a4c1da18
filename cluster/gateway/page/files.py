"""The files of the page, as they are sent: under an address that changes with their content.

So a browser keeps them for good, and takes the new ones after an upgrade.
"""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path

from starlette.responses import Response

from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

FOLDER = Path(__file__).parent / "files"
TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
# What stands in index.html for the folder of the other files.
PLACE = "{files}"

# Nothing but our own files, and no text that becomes markup or a script.
POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
)
SAFETY = {
    "Content-Security-Policy": POLICY,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Frame-Options": "DENY",
}
FOR_GOOD = "public, max-age=31536000, immutable"


class Files:
    """The files, read once. Their hash, `version`, is in the address of all but the page."""

    def __init__(self, folder: Path = FOLDER) -> None:
        paths = sorted(path for path in folder.rglob("*") if path.suffix in TYPES)
        found = {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}
        digest = sha256()
        for name, content in found.items():
            digest.update(f"{name} {len(content)} ".encode() + content)
        self.version = digest.hexdigest()[:16]
        page = found.pop("index.html").replace(PLACE.encode(), f"page/{self.version}".encode())
        self._page = page
        self._files = found

    def page(self, known: str | None) -> Response:
        """The page; `known` is the tag of the one that the browser has."""
        tag = f'"{self.version}"'
        headers = {**SAFETY, "Cache-Control": "no-cache", "ETag": tag}
        if known is not None and tag in known:
            return Response(status_code=304, headers=headers)
        return Response(self._page, headers=headers, media_type=TYPES[".html"])

    def file(self, version: str, name: str) -> Response:
        """One of the others. Raises Problem if there is none of that name.

        While a cluster is upgraded, the page may come from one node and its files from another.
        Then they are those of this node, and are not kept."""
        content = self._files.get(name)
        if content is None:
            raise Problem(404, ErrorCode.NOT_FOUND, "the page has no such file")
        kept = FOR_GOOD if version == self.version else "no-store"
        kind = TYPES[Path(name).suffix]
        return Response(content, headers={**SAFETY, "Cache-Control": kept}, media_type=kind)

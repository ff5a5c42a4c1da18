"""Serves the static files of the web UI.

The URL of every file except `index.html` contains a hash of all the files. A browser can therefore
cache the files forever, and still loads the new ones after an upgrade.
"""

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
# The placeholder in `index.html` for the URL prefix of the other files.
PLACEHOLDER = "{files}"

# The Content-Security-Policy. It allows only our own files, and forbids turning text into markup or
# scripts.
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
SECURITY_HEADERS = {
    "Content-Security-Policy": POLICY,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Frame-Options": "DENY",
}
CACHE_FOREVER = "public, max-age=31536000, immutable"


class Files:
    """Holds the static files in memory.

    `version` is the hash of their names and contents.
    """

    def __init__(self, folder: Path = FOLDER) -> None:
        paths = sorted(path for path in folder.rglob("*") if path.suffix in TYPES)
        contents = {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}
        digest = sha256()
        for name, content in contents.items():
            digest.update(f"{name} {len(content)} ".encode() + content)
        self.version = digest.hexdigest()[:16]
        template = contents.pop("index.html")
        self._page = template.replace(PLACEHOLDER.encode(), f"page/{self.version}".encode())
        self._files = contents

    def page(self, if_none_match: str | None) -> Response:
        """Responds with `index.html`, or with 304 if the browser already has this version."""
        etag = f'"{self.version}"'
        headers = {**SECURITY_HEADERS, "Cache-Control": "no-cache", "ETag": etag}
        if if_none_match is not None and etag in if_none_match:
            return Response(status_code=304, headers=headers)
        return Response(self._page, headers=headers, media_type=TYPES[".html"])

    def file(self, version: str, name: str) -> Response:
        """Responds with the file `name`, or raises Problem if it does not exist.

        `version` comes from the URL. During an upgrade it may differ from this node's version,
        because another node may have served `index.html`. The browser then gets this node's file,
        but must not cache it.
        """
        content = self._files.get(name)
        if content is None:
            raise Problem(404, ErrorCode.NOT_FOUND, "the page has no such file")
        cache_control = CACHE_FOREVER if version == self.version else "no-store"
        media_type = TYPES[Path(name).suffix]
        return Response(
            content,
            headers={**SECURITY_HEADERS, "Cache-Control": cache_control},
            media_type=media_type,
        )

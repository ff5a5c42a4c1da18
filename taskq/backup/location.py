"""The store and the name that an argument of `taskq backup` means."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from taskq.backup.bucket import Bucket
from taskq.backup.folder import Folder
from taskq.backup.s3_service import Service
from taskq.backup.store import Store

_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+)://(.*)", re.DOTALL)
_BUCKET = re.compile(r"[A-Za-z0-9._-]{1,255}")


class Location(NamedTuple):
    """`name` is empty if the argument means the folder or prefix itself."""

    store: Store
    name: str


def locate(
    text: str, *, folder: bool = False, warn: Callable[[str], None] = lambda text: None
) -> Location:
    """A path, or s3://BUCKET/KEY with the key taken literally. It means a folder or prefix if it
    ends in a slash, is an existing folder, or `folder` is true. `warn` is told of a failing server.

    Raises ValueError, StoreError, and ModuleNotFoundError without the extra [s3].
    """
    url = _URL.fullmatch(text)
    if url is None:
        if not text:
            raise ValueError("the location of the backup is empty")
        if text.lower().startswith("s3:/"):
            raise ValueError("an S3 URL has two slashes: s3://BUCKET/PREFIX/")
        path = Path(text)
        if folder or text.endswith(("/", os.sep)) or path.is_dir():
            return Location(Folder(path), "")
        return Location(Folder(path.parent), path.name)
    bucket, _, key = url[2].partition("/")
    if url[1].lower() != "s3" or not _BUCKET.fullmatch(bucket):
        # The argument is not repeated, because it may contain a secret.
        raise ValueError(
            "a URL must have the form s3://BUCKET/KEY. Set the server in AWS_ENDPOINT_URL, and the"
            " credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    if key.startswith("/") or "//" in key or {".", ".."} & {*key.split("/")}:
        # Some servers normalize such a key when they store it, but not when they list it.
        raise ValueError("the key in an S3 URL must not contain // or the parts . and ..")
    if folder and key and not key.endswith("/"):
        key += "/"
    prefix, slash, name = key.rpartition("/")
    return Location(Bucket(Service(bucket, warn), prefix + slash), name)

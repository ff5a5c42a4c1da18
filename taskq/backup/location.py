"""Parses the path or S3 URL that a user passes to `taskq backup`."""

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from taskq.backup.bucket import Bucket
from taskq.backup.folder import Folder
from taskq.backup.s3_service import Service
from taskq.backup.store import Store

_URL = re.compile(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]+)://(?P<path>.*)", re.DOTALL)
_BUCKET = re.compile(r"[A-Za-z0-9._-]{1,255}")


class Location(NamedTuple):
    """The location of one backup, or of a collection of backups."""

    # The folder or the S3 prefix.
    store: Store
    # The file's name in the store. It is empty if the location is the store itself.
    name: str


def locate(
    text: str, *, folder: bool = False, warn: Callable[[str], None] = lambda text: None
) -> Location:
    """Returns the location that a path or URL refers to.

    - `text`: a path, or `s3://BUCKET/KEY`. The key is not percent-decoded. If `text` ends in a
      slash or is an existing folder, it refers to the whole folder or prefix.
    - `folder`: always treat `text` as a folder or prefix.
    - `warn`: called with a message when requests to S3 have to be retried.

    Raises ValueError or StoreError. An S3 URL raises ModuleNotFoundError if the package extra
    `[s3]` is not installed.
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
    bucket, _, key = url["path"].partition("/")
    if url["scheme"].lower() != "s3" or not _BUCKET.fullmatch(bucket):
        # The message does not quote the URL, because it may contain a secret.
        raise ValueError(
            "a URL must have the form s3://BUCKET/KEY. Set the server in AWS_ENDPOINT_URL, and the"
            " credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    has_dot_segment = any(segment in (".", "..") for segment in key.split("/"))
    if key.startswith("/") or "//" in key or has_dot_segment:
        # Some servers normalize such a key when they store it, but not when they list it.
        raise ValueError("the key in an S3 URL must not contain // or the parts . and ..")
    if folder and key and not key.endswith("/"):
        key += "/"
    prefix, slash, name = key.rpartition("/")
    return Location(Bucket(Service(bucket, warn), prefix + slash), name)

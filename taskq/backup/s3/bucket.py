"""Backups under one prefix of a bucket."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any, BinaryIO

from taskq.backup.s3.download import Download
from taskq.backup.s3.service import Service
from taskq.backup.s3.upload import Upload
from taskq.backup.store import ABANDONED_SECS, StoreError

# The size of one read from the connection.
READ_SIZE = 256 * 1024


class Bucket:
    """A `Store`. `prefix` is empty or ends in a slash."""

    def __init__(self, service: Service, prefix: str) -> None:
        self._service = service
        self._prefix = prefix

    def path(self, name: str) -> str:
        return self._service.url(self._prefix + name)

    def create(self, name: str, *, overwrite: bool) -> Upload:
        return Upload(self._service, self._prefix + name, overwrite=overwrite)

    def open(self, name: str) -> tuple[BinaryIO, int]:
        download = Download(self._service, self._prefix + name)
        return io.BufferedReader(download, READ_SIZE), download.end

    def read(self, name: str, start: int, size: int) -> bytes:
        with io.BufferedReader(Download(self._service, self._prefix + name, start, size)) as piece:
            return piece.read(size)

    def sizes(self, suffix: str) -> dict[str, int]:
        pages = self._service.pages("list_objects_v2", Prefix=self._prefix, Delimiter="/")
        found = (entry for page in pages for entry in self._named(page.get("Contents")))
        return {name: one["Size"] for name, one in found if name.endswith(suffix)}

    def delete(self, name: str) -> None:
        # One at a time: a request for many needs a checksum on which the servers do not agree.
        try:
            self._service.call("delete_object", Key=self._prefix + name)
        except FileNotFoundError:
            pass  # Amazon reports success here, and some other servers do not

    def remove_abandoned(self, wanted: Callable[[str], bool]) -> None:
        for page in list(self._service.pages("list_multipart_uploads", Prefix=self._prefix)):
            for name, one in self._named(page.get("Uploads")):
                upload = {"Key": one["Key"], "UploadId": one["UploadId"]}
                try:
                    if wanted(name) and self._is_abandoned(upload, one.get("Initiated"), page):
                        self._service.call("abort_multipart_upload", **upload)
                except StoreError as error:
                    if error.code != "NoSuchUpload":  # else it has just ended
                        raise

    def _named(self, entries: list[Any] | None) -> Iterator[tuple[str, Any]]:
        """The entries of a list that are directly under the prefix, with their names."""
        for one in entries or ():
            name = one["Key"][len(self._prefix) :]
            if one["Key"].startswith(self._prefix) and "/" not in name:
                yield name, one

    def _is_abandoned(self, upload: dict[str, str], begun: datetime | None, page: Any) -> bool:
        """Compares the server's times with its own clock, so that this machine's does not matter.
        Some servers do not tell when an upload began."""
        date = page["ResponseMetadata"]["HTTPHeaders"].get("date")
        now = parsedate_to_datetime(date) if date else datetime.now(UTC)
        times = [begun] if begun else []
        for parts in self._service.pages("list_parts", **upload):
            times += [part["LastModified"] for part in parts.get("Parts", ())]
        return bool(times) and now.timestamp() - max(times).timestamp() > ABANDONED_SECS

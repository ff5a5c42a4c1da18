"""Backups under one prefix of a bucket, in S3 or a compatible server. It needs the extra [s3]."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import io
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any, BinaryIO

from taskq.backup.file_format import END_SIZE
from taskq.backup.s3_service import DENIED, NOT_S3, Service
from taskq.backup.store import ABANDONED_SECS, BROKEN, StoreError, name_taken
from taskq.limits import MIB

# The size of one read from the connection.
READ_SIZE = 256 * 1024


PART_SIZE_MIN = 8 * MIB
PART_SIZE_MAX = 5 * 1024 * MIB
# S3 allows 10,000 parts. So many have the same size, which some servers require of all.
EQUAL_COUNT = 5_000
# If the backup is much larger than expected, the size then doubles after every so many parts.
DOUBLING_COUNT = 500
# The answers of servers that have no conditional writes.
_UNSUPPORTED = ("NotImplemented", "501", "InvalidArgument", "InvalidRequest")
# The download fails after so many connections in a row that brought no byte.
BREAKS_MAX = 5


class Bucket:
    """A `Store`. `prefix` is empty or ends in a slash."""

    def __init__(self, service: Service, prefix: str) -> None:
        self._service = service
        self._prefix = prefix

    def path(self, name: str) -> str:
        return self._service.url(self._prefix + name)

    def create(self, name: str, *, overwrite: bool) -> _Upload:
        return _Upload(self._service, self._prefix + name, overwrite=overwrite)

    def open(self, name: str) -> tuple[BinaryIO, int]:
        download = _Download(self._service, self._prefix + name)
        return io.BufferedReader(download, READ_SIZE), download.end

    def read(self, name: str, start: int, size: int) -> bytes:
        with io.BufferedReader(_Download(self._service, self._prefix + name, start, size)) as piece:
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


def part_size(number: int, expected: int) -> int:
    """The size of the part with this number, from 1. `expected` is the size of the state on the
    node's disk, where it is compressed."""
    size = max(PART_SIZE_MIN, 2 * expected // EQUAL_COUNT)
    doublings = max(0, (number - EQUAL_COUNT - 1) // DOUBLING_COUNT + 1)
    return min(size << doublings, PART_SIZE_MAX)


class _Upload:
    """A `Sink` that writes an object in parts, with one part in memory. S3 shows the object only
    after the last request."""

    def __init__(self, service: Service, key: str, *, overwrite: bool) -> None:
        self._service = service
        self._key = key
        self._overwrite = overwrite
        self._expected = 0
        # Sent as a file: a time-out then applies to each block, and not to the whole part.
        self._part = io.BytesIO()
        self._end = b""
        self._parts: list[dict[str, Any]] = []
        self._committed = False
        self._refuse_existing()
        self._id = service.call("create_multipart_upload", Key=key).get("UploadId")
        if not self._id:
            raise StoreError(f"cannot write {service.url(key)}: {NOT_S3}")

    def expect(self, size: int) -> None:
        self._expected = size

    def write(self, data: bytes) -> None:
        self._end = (self._end + data[-END_SIZE:])[-END_SIZE:]
        rest = memoryview(data)
        while rest:
            room = part_size(len(self._parts) + 1, self._expected) - self._part.tell()
            self._part.write(rest[:room])
            if len(rest) >= room:
                self._send_part()
            rest = rest[room:]

    def commit(self) -> None:
        if self._part.tell():
            self._send_part()
        self._refuse_existing()  # some servers ignore the condition below
        try:
            self._complete()
        except (StoreError, FileExistsError):
            # If an answer was lost, the repeated request fails although the first succeeded.
            if not self._is_stored():
                raise
        self._committed = True

    def close(self) -> None:
        if not self._committed:
            with contextlib.suppress(StoreError, OSError):  # a later backup removes it
                self._call("abort_multipart_upload", hasty=True)

    def _call(self, request: str, **fields: Any) -> Any:
        return self._service.call(request, Key=self._key, UploadId=self._id, **fields)

    def _send_part(self) -> None:
        part, self._part = self._part, io.BytesIO()
        part.seek(0)
        number = len(self._parts) + 1
        digest = hashlib.md5(part.getbuffer(), usedforsecurity=False).digest()
        md5 = base64.b64encode(digest).decode()
        answer = self._call("upload_part", PartNumber=number, Body=part, ContentMD5=md5)
        self._parts.append({"PartNumber": number, "ETag": answer["ETag"]})

    def _complete(self) -> None:
        parts = {"Parts": self._parts}
        if not self._overwrite:
            try:
                self._call("complete_multipart_upload", MultipartUpload=parts, IfNoneMatch="*")
                return
            except StoreError as error:
                if error.code not in _UNSUPPORTED:
                    raise
        self._call("complete_multipart_upload", MultipartUpload=parts)

    def _refuse_existing(self) -> None:
        if self._overwrite:
            return
        try:
            self._service.call("head_object", Key=self._key)
        except FileNotFoundError:
            return
        except StoreError as error:
            # The credentials may be for writing only. If they or the region are wrong, the next
            # request says so: an answer to HEAD has no text.
            if error.code not in (*DENIED, "301", "400"):
                raise
        else:
            advice = "For a new name under a prefix, end the URL with /"
            raise name_taken(self._service.url(self._key), advice)

    def _is_stored(self) -> bool:
        """Whether the object ends as this backup does, with the checksum of all its bytes."""
        try:
            answer = self._service.call(
                "get_object", hasty=True, Key=self._key, Range=f"bytes=-{END_SIZE}"
            )
            with self._service.translated("get_object", self._key):
                return bool(answer["Body"].read(END_SIZE + 1) == self._end)
        except (StoreError, OSError):
            return False


class _Download(io.RawIOBase):
    """Reads an object from `start`: `size` bytes, or all the rest. `end`: where it stops. After a
    broken connection it continues at the same byte."""

    def __init__(self, service: Service, key: str, start: int = 0, size: int | None = None) -> None:
        self._service = service
        self._key = key
        self._position = start
        self._body: Any = None
        answer = self._get(None if size is None else start + size)
        self._version = answer.get("ETag")
        self.end: int = start + answer["ContentLength"]

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        wanted = min(len(buffer), self.end - self._position)
        if not wanted:
            return 0
        failure = None
        for _ in range(BREAKS_MAX):
            if self._body is None:
                self._resume()
            try:
                with self._service.translated("get_object", self._key):
                    data = self._body.read(wanted)
            except StoreError as error:
                if error.code != BROKEN:
                    raise
                data, failure = b"", error
            if data:
                buffer[: len(data)] = data
                self._position += len(data)
                return len(data)
            self._disconnect()
        raise self._error(f"the download keeps breaking at byte {self._position}") from failure

    def close(self) -> None:
        self._disconnect()
        super().close()

    def _get(self, end: int | None) -> Any:
        if end is None:
            answer = self._service.call("get_object", Key=self._key)
        else:
            span = f"{self._position}-{end - 1}"
            answer = self._service.call("get_object", Key=self._key, Range=f"bytes={span}")
        self._body = answer["Body"]
        if "ContentLength" not in answer:
            raise self._error(NOT_S3)
        if self._position and "ContentRange" not in answer:
            raise self._error("the server cannot send a part of an object")
        return answer

    def _resume(self) -> None:
        if self._get(self.end).get("ETag") != self._version:
            raise self._error("it was replaced while it was being read")

    def _disconnect(self) -> None:
        if self._body is not None:
            self._body.close()
            self._body = None

    def _error(self, text: str) -> StoreError:
        return StoreError(f"cannot read {self._service.url(self._key)}: {text}")

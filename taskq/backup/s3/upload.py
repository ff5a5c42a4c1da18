"""Writes an object in parts, with one part in memory. S3 shows it only after the last request."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import io
from typing import Any

from taskq.backup.file_format import END_SIZE
from taskq.backup.s3.service import DENIED, NOT_S3, Service
from taskq.backup.store import StoreError, name_taken
from taskq.limits import MIB

PART_SIZE_MIN = 8 * MIB
PART_SIZE_MAX = 5 * 1024 * MIB
# S3 allows 10,000 parts. So many have the same size, which some servers require of all.
EQUAL_COUNT = 5_000
# If the backup is much larger than expected, the size then doubles after every so many parts.
DOUBLING_COUNT = 500
# The answers of servers that have no conditional writes.
_UNSUPPORTED = ("NotImplemented", "501", "InvalidArgument", "InvalidRequest")


def part_size(number: int, expected: int) -> int:
    """The size of the part with this number, from 1. `expected` is the size of the state on the
    node's disk, where it is compressed."""
    size = max(PART_SIZE_MIN, 2 * expected // EQUAL_COUNT)
    doublings = max(0, (number - EQUAL_COUNT - 1) // DOUBLING_COUNT + 1)
    return min(size << doublings, PART_SIZE_MAX)


class Upload:
    """A `Sink`."""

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

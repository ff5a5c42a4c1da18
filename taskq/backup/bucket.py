"""Stores backups in Amazon S3 or a compatible server. This requires the package extra `[s3]`.

`store.py` documents the interfaces `Store` and `Sink`, which are implemented here.
"""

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

# The bounds for the size of one part of a multipart upload.
PART_SIZE_MIN = 8 * MIB
PART_SIZE_MAX = 5 * 1024 * MIB
# S3 allows at most 10,000 parts. A backup is expected to fit into `EQUAL_COUNT` parts of the same
# size. Equal sizes are preferred, because some servers do not accept parts of different sizes.
EQUAL_COUNT = 5_000
# A backup that is much larger than expected needs further parts. Their size doubles after every
# `DOUBLING_COUNT` parts.
DOUBLING_COUNT = 500
# The error codes of servers that do not support conditional writes.
_UNSUPPORTED = ("NotImplemented", "501", "InvalidArgument", "InvalidRequest")
# A download fails after this many consecutive connections that delivered no data.
BREAKS_MAX = 5


class Bucket:
    """A `Store` for the objects under one prefix. `prefix` is empty or ends in a slash."""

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
        sizes = {}
        for page in pages:
            for name, entry in self._entries_under_prefix(page.get("Contents")):
                if name.endswith(suffix):
                    sizes[name] = entry["Size"]
        return sizes

    def delete(self, name: str) -> None:
        # Bulk deletion is not used, because servers disagree on the checksum that it requires.
        try:
            self._service.call("delete_object", Key=self._prefix + name)
        except FileNotFoundError:
            pass  # Unlike Amazon, some servers report an error if the object is already gone.

    def remove_abandoned(self, wanted: Callable[[str], bool]) -> None:
        for page in list(self._service.pages("list_multipart_uploads", Prefix=self._prefix)):
            for name, entry in self._entries_under_prefix(page.get("Uploads")):
                upload = {"Key": entry["Key"], "UploadId": entry["UploadId"]}
                try:
                    if wanted(name) and self._is_abandoned(upload, entry.get("Initiated"), page):
                        self._service.call("abort_multipart_upload", **upload)
                except StoreError as error:
                    # "NoSuchUpload" means that the upload has ended since it was listed.
                    if error.code != "NoSuchUpload":
                        raise

    def _entries_under_prefix(
        self, entries: list[dict[str, Any]] | None
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yields `(name, entry)` for each listed entry that is directly under the prefix."""
        for entry in entries or ():
            name = entry["Key"][len(self._prefix) :]
            if entry["Key"].startswith(self._prefix) and "/" not in name:
                yield name, entry

    def _is_abandoned(
        self, upload: dict[str, str], begun: datetime | None, page: dict[str, Any]
    ) -> bool:
        """Returns whether an upload has been inactive for longer than `ABANDONED_SECS`.

        `begun` is None if the server does not report when the upload began. `page` is the response
        that listed the upload. Its `Date` header gives the current time by the server's clock.
        """
        date = page["ResponseMetadata"]["HTTPHeaders"].get("date")
        now = parsedate_to_datetime(date) if date else datetime.now(UTC)
        times = [begun] if begun else []
        for parts in self._service.pages("list_parts", **upload):
            times += [part["LastModified"] for part in parts.get("Parts", ())]
        if not times:
            return False
        return now.timestamp() - max(times).timestamp() > ABANDONED_SECS


def part_size(number: int, expected: int) -> int:
    """Returns the size of a part of an upload. Parts are numbered from 1.

    `expected` is the size of the cluster's data on disk, where it is compressed. A backup is not
    compressed, so the parts are sized for twice that amount.
    """
    size = max(PART_SIZE_MIN, 2 * expected // EQUAL_COUNT)
    if number > EQUAL_COUNT:
        # Parts 5,001 to 5,500 are doubled once, parts 5,501 to 6,000 twice, and so on.
        doublings = (number - EQUAL_COUNT - 1) // DOUBLING_COUNT + 1
        size <<= doublings
    return min(size, PART_SIZE_MAX)


class _Upload:
    """A `Sink` that writes an object as a multipart upload.

    Only one part is held in memory. The object becomes visible when `commit` completes the upload.
    """

    def __init__(self, service: Service, key: str, *, overwrite: bool) -> None:
        self._service = service
        self._key = key
        self._overwrite = overwrite
        self._expected_size = 0  # the backup's approximate size in bytes
        # The part that is being filled. It is a file object so that the HTTP library sends it in
        # small blocks, each with its own timeout. A `bytes` value would get one timeout in total.
        self._part = io.BytesIO()
        # The last `END_SIZE` bytes written. In a finished backup, they contain its checksum.
        self._end = b""
        # The number and the ETag of each uploaded part.
        self._parts: list[dict[str, Any]] = []
        self._committed = False
        self._refuse_existing()
        self._id = service.call("create_multipart_upload", Key=key).get("UploadId")
        if not self._id:
            raise StoreError(f"cannot write {service.url(key)}: {NOT_S3}")

    def expect(self, size: int) -> None:
        self._expected_size = size

    def write(self, data: bytes) -> None:
        self._end = (self._end + data[-END_SIZE:])[-END_SIZE:]
        rest = memoryview(data)
        while rest:
            free_size = part_size(len(self._parts) + 1, self._expected_size) - self._part.tell()
            self._part.write(rest[:free_size])
            if len(rest) >= free_size:
                self._send_part()
            rest = rest[free_size:]

    def commit(self) -> None:
        if self._part.tell():
            self._send_part()
        self._refuse_existing()  # Some servers ignore the `IfNoneMatch` condition in `_complete`.
        try:
            self._complete()
        except StoreError, FileExistsError:
            # The upload may have succeeded despite the error. If the server's response is lost, the
            # request is retried, and the retry fails because the upload is already complete.
            if not self._is_stored():
                raise
        self._committed = True

    def close(self) -> None:
        if not self._committed:
            # `hasty` makes one short attempt. If that fails, a later backup removes the upload.
            with contextlib.suppress(StoreError, OSError):
                self._call("abort_multipart_upload", hasty=True)

    def _call(self, request: str, **fields: Any) -> Any:
        return self._service.call(request, Key=self._key, UploadId=self._id, **fields)

    def _send_part(self) -> None:
        part = self._part
        self._part = io.BytesIO()
        part.seek(0)
        number = len(self._parts) + 1
        digest = hashlib.md5(part.getbuffer(), usedforsecurity=False).digest()
        md5 = base64.b64encode(digest).decode()
        response = self._call("upload_part", PartNumber=number, Body=part, ContentMD5=md5)
        self._parts.append({"PartNumber": number, "ETag": response["ETag"]})

    def _complete(self) -> None:
        """Completes the upload. Uses a conditional write, if supported, to avoid overwriting."""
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
        """Raises FileExistsError if the object exists and must not be overwritten."""
        if self._overwrite:
            return
        try:
            self._service.call("head_object", Key=self._key)
        except FileNotFoundError:
            return
        except StoreError as error:
            # Skip the check for two kinds of error. Access may be denied because the credentials
            # are write-only. The codes 301 and 400 suggest a wrong region, which the next request
            # will report with a better message.
            if error.code not in (*DENIED, "301", "400"):
                raise
        else:
            advice = "For a new name under a prefix, end the URL with /"
            raise name_taken(self._service.url(self._key), advice)

    def _is_stored(self) -> bool:
        """Returns whether the stored object is this backup, by comparing the final checksum."""
        try:
            response = self._service.call(
                "get_object", hasty=True, Key=self._key, Range=f"bytes=-{END_SIZE}"
            )
            with self._service.translated("get_object", self._key):
                # The extra byte makes the comparison fail if the server has ignored `Range`.
                return bool(response["Body"].read(END_SIZE + 1) == self._end)
        except StoreError, OSError:
            return False


class _Download(io.RawIOBase):
    """A file object that reads `size` bytes of an S3 object, beginning at the offset `start`.

    By default it reads the whole object. If the connection breaks, it resumes at the same byte.
    """

    def __init__(self, service: Service, key: str, start: int = 0, size: int | None = None) -> None:
        self._service = service
        self._key = key
        self._position = start
        # The body of the current response, or None while disconnected.
        self._body: Any = None
        response = self._get(None if size is None else start + size)
        self._version = response.get("ETag")
        # The offset at which reading stops.
        self.end: int = start + response["ContentLength"]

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
                data = b""
                failure = error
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
        """Requests the bytes from the current position to `end`. None requests everything."""
        if end is None:
            response = self._service.call("get_object", Key=self._key)
        else:
            span = f"{self._position}-{end - 1}"  # An HTTP range includes its last byte.
            response = self._service.call("get_object", Key=self._key, Range=f"bytes={span}")
        self._body = response["Body"]
        if "ContentLength" not in response:
            raise self._error(NOT_S3)
        if self._position and "ContentRange" not in response:
            raise self._error("the server cannot send a part of an object")
        return response

    def _resume(self) -> None:
        if self._get(self.end).get("ETag") != self._version:
            raise self._error("it was replaced while it was being read")

    def _disconnect(self) -> None:
        if self._body is not None:
            self._body.close()
            self._body = None

    def _error(self, text: str) -> StoreError:
        return StoreError(f"cannot read {self._service.url(self._key)}: {text}")

"""Reads an object as a stream. After a broken connection it continues at the same byte."""

from __future__ import annotations

import io
from typing import Any

from taskq.backup.s3.service import NOT_S3, Service
from taskq.backup.store import BROKEN, StoreError

# The download fails after so many connections in a row that brought no byte.
BREAKS_MAX = 5


class Download(io.RawIOBase):
    """Reads the object from `start`: `size` bytes, or all the rest. `end`: where it stops."""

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

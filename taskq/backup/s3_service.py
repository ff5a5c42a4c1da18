"""Requests to one bucket. Credentials, endpoint and region are found as by Amazon's own tools."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from taskq.backup.store import ARCHIVED, BROKEN, StoreError, name_taken

CONNECT_SECS = 10
# The default of AWS_MAX_ATTEMPTS. The pauses between so many add up to 95 s, which outlasts the
# restart of a server. They double from 1 s to the maximum.
ATTEMPTS = 15
PAUSE_SECS_MAX = 8
# The time-out of a request that cleans up: the user may be waiting after Ctrl-C. Seconds.
HASTY_SECS = 5
DENIED = ("AccessDenied", "403")
NOT_S3 = "the answer is not that of an S3 server. Check AWS_ENDPOINT_URL"

# Answers that may be different a moment later. 520 to 524 are those of Cloudflare's proxies.
_PASSING_STATUSES = (408, 429, 500, 502, 503, 504, *range(520, 525))
_PASSING_CODES = ("BadDigest", "RequestTimeout", "SlowDown", "Throttling", "ThrottlingException")

_CREDENTIALS = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_REGION = "Set AWS_REGION to the region of the bucket"
_EXPIRED = "Renew the credentials, including AWS_SESSION_TOKEN"
_ADVICE = {
    ARCHIVED: "Restore the object from its archive storage class first",
    "AuthorizationHeaderMalformed": _REGION,
    "ExpiredToken": _EXPIRED,
    "IllegalLocationConstraintException": _REGION,
    "InvalidAccessKeyId": "Check AWS_ACCESS_KEY_ID, and AWS_ENDPOINT_URL unless it is Amazon's",
    "InvalidToken": _EXPIRED,
    "NoSuchBucket": "Create the bucket, or check its name and AWS_ENDPOINT_URL",
    "PermanentRedirect": _REGION,
    "RequestTimeTooSkewed": "Set the clock of this machine",
    "SignatureDoesNotMatch": f"Check {_CREDENTIALS}, also for a line end in them",
}
# For errors: what each request does, and the permission that it needs.
_REQUESTS = {
    "abort_multipart_upload": ("remove the unfinished upload of", "s3:AbortMultipartUpload"),
    "complete_multipart_upload": ("write", "s3:PutObject"),
    "create_multipart_upload": ("write", "s3:PutObject"),
    "delete_object": ("delete", "s3:DeleteObject"),
    "get_object": ("read", "s3:GetObject"),
    "head_object": ("access", "s3:GetObject"),
    "list_multipart_uploads": ("list the unfinished uploads in", "s3:ListBucketMultipartUploads"),
    "list_objects_v2": ("list", "s3:ListBucket"),
    "list_parts": ("list the parts of", "s3:ListMultipartUploadParts"),
    "upload_part": ("write", "s3:PutObject"),
}


class Service:
    """Sends the requests for one bucket, with retries. Methods raise the errors of a `Store`."""

    def __init__(self, bucket: str, warn: Callable[[str], None] = lambda text: None) -> None:
        """`warn` is told why a request takes long. Raises ModuleNotFoundError without the extra."""
        import botocore.session

        self._bucket = bucket
        self._warn = warn
        self._session = botocore.session.get_session()
        self._clients: dict[bool, Any] = {}

    def url(self, key: str) -> str:
        """The URL of an object or a prefix."""
        return f"s3://{self._bucket}/{key}"

    def call(self, request: str, *, hasty: bool = False, **fields: Any) -> Any:
        """Sends a request and returns the answer. `hasty`: only once, with a short time-out."""
        with self.translated(request, fields.get("Key", fields.get("Prefix", ""))):
            return getattr(self._client(hasty), request)(Bucket=self._bucket, **fields)

    def pages(self, request: str, **fields: Any) -> Iterator[Any]:
        """All answers to a request for a list."""
        with self.translated(request, fields.get("Key", fields.get("Prefix", ""))):
            paginator = self._client(False).get_paginator(request)
            yield from paginator.paginate(Bucket=self._bucket, **fields)

    @contextmanager
    def translated(self, request: str, key: str) -> Iterator[None]:
        """Turns the errors of botocore into those of a `Store`, with advice."""
        from botocore.exceptions import BotoCoreError, ClientError
        from botocore.parsers import ResponseParserError
        from urllib3.exceptions import HTTPError

        failed = f"cannot {_REQUESTS[request][0]} {self.url(key)}"
        try:
            yield
        except ClientError as error:
            details = error.response.get("Error", {})
            code = str(details.get("Code") or error.response["ResponseMetadata"]["HTTPStatusCode"])
            if code == "NoSuchKey" and request in ("list_objects_v2", "list_multipart_uploads"):
                text = "AWS_ENDPOINT_URL must not contain the bucket"
                raise StoreError(
                    f"{failed}: the server found no such bucket. {text}", "NoSuchBucket"
                ) from error
            if code == "NoSuchKey" or (code, request) == ("404", "head_object"):
                text = "No such object"
                raise FileNotFoundError(errno.ENOENT, text, self.url(key)) from error
            if (code, request) == ("PreconditionFailed", "complete_multipart_upload"):
                raise name_taken(self.url(key)) from error
            advice = _ADVICE.get(code, "")
            if error.operation_name.startswith("AssumeRole"):
                advice = "Check AWS_ROLE_ARN or the profile, and the trust policy of the role"
            elif code in DENIED:
                advice = f"Check that the credentials have the permission {_REQUESTS[request][1]}"
            text = f"{str(details.get('Message') or 'request refused').rstrip('.')} ({code})"
            raise StoreError(f"{failed}: {text}. {advice}".rstrip(". "), code) from error
        except ResponseParserError as error:
            raise StoreError(f"{failed}: {NOT_S3}") from error
        except (BotoCoreError, HTTPError, OSError, ValueError) as error:
            text, code = _without_answer(error)
            raise StoreError(f"{failed}: {text}", code) from error

    def _client(self, hasty: bool) -> Any:
        from botocore.config import Config

        if hasty not in self._clients:
            session = self._session
            # Amazon's other tools read this variable, and botocore only AWS_DEFAULT_REGION.
            if region := os.environ.get("AWS_REGION"):
                session.set_config_variable("region", region)
            attempts = 1 if hasty else session.get_config_variable("max_attempts") or ATTEMPTS
            config = Config(
                connect_timeout=HASTY_SECS if hasty else CONNECT_SECS,
                retries={"mode": "standard", "total_max_attempts": 1},  # see `_pause`
                # Many servers refuse the checksums that botocore sends by default, or store their
                # framing as content. Each part has Content-MD5, and a backup has its own checksums.
                request_checksum_calculation="when_required",
                response_checksum_validation="when_required",
                **({"read_timeout": HASTY_SECS} if hasty else {}),
            )
            client = self._clients[hasty] = session.create_client("s3", config=config)
            client.meta.events.register_last("needs-retry.s3", partial(self._pause, attempts))
        return self._clients[hasty]

    def _pause(
        self, attempts_max: int, *, attempts: int, response: Any, caught_exception: Any, **_: Any
    ) -> float | None:
        """Tells botocore how many seconds to wait for the next attempt; None for no further one.
        Its own pauses are random, may be only milliseconds, and differ between its versions."""
        if attempts >= attempts_max or not (why := _passing_failure(response, caught_exception)):
            return None
        if attempts == 2:  # a single failure is common
            self._warn(f"{self.url('')}: {why}. Trying up to {attempts_max} times.")
        return min(1 << attempts - 1, PAUSE_SECS_MAX)


def _passing_failure(response: Any, error: Exception | None) -> str:
    """What went wrong with an attempt, if another one may succeed; otherwise ""."""
    if error is not None:
        text, code = _without_answer(error)
        # A server that stops during the handshake causes an error of TLS.
        return text if code == BROKEN or "EOF" in str(error) else ""
    status, code = response[0].status_code, response[1].get("Error", {}).get("Code")
    is_passing = status in _PASSING_STATUSES or code in _PASSING_CODES
    return f"the server answers with {code or status}" if is_passing else ""


def _without_answer(error: Exception) -> tuple[str, str]:
    """The text and the code of an error that the server did not send."""
    from botocore import exceptions as errors
    from urllib3.exceptions import HTTPError

    if isinstance(error, errors.NoCredentialsError):
        return f"no credentials were found. Set {_CREDENTIALS}, or AWS_PROFILE", ""
    if isinstance(error, errors.ProfileNotFound):
        return f"{error}. Check AWS_PROFILE and AWS_CONFIG_FILE", ""
    if "header value" in str(error):  # its text would show the credentials
        return "the credentials contain a line end or another invalid character", ""
    text = " ".join(re.sub(r'(https?://[^/"\s]+)[^"\s]*', r"\1", str(error)).split()).rstrip(".")
    if isinstance(error, errors.SSLError):
        return f"{text}. Check AWS_ENDPOINT_URL; for a private CA, set AWS_CA_BUNDLE", ""
    if isinstance(error, errors.ConnectionError):
        return f"{text}. Check AWS_ENDPOINT_URL and AWS_REGION, and that the server runs", BROKEN
    if isinstance(error, errors.HTTPClientError | errors.IncompleteReadError | HTTPError):
        return text, BROKEN
    if "endpoint" in text.lower():
        return f"{text}. AWS_ENDPOINT_URL must have the form https://HOST:PORT", ""
    return text, ""

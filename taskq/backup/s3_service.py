"""Sends requests to one S3 bucket through botocore, on behalf of `bucket.py`.

botocore retries transient failures. This module turns errors into messages that say what to do.
Credentials, endpoint and region are configured in the same way as for Amazon's own tools.
"""

import errno
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from taskq.backup.store import ARCHIVED, BROKEN, StoreError, name_taken

if TYPE_CHECKING:
    from botocore.client import BaseClient

CONNECT_SECS = 10
# The default for AWS_MAX_ATTEMPTS. botocore's pauses are random, and begin with milliseconds. This
# many attempts give a server about 90 s to restart, even if the pauses turn out short.
ATTEMPTS = 25
# The user is warned when this attempt fails. Fewer failures are too common to deserve a warning.
_WARNED_ATTEMPT = 3
# The timeout of "hasty" requests, which clean up after a failure. It is short because the user may
# be waiting after Ctrl-C.
HASTY_SECS = 5
# The error codes for a missing permission.
DENIED = ("AccessDenied", "403")
# The end of the error message for a response that does not follow the S3 protocol.
NOT_S3 = "the answer is not that of an S3 server. Check AWS_ENDPOINT_URL"

_CREDENTIALS = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_REGION = "Set AWS_REGION to the region of the bucket"
_EXPIRED = "Renew the credentials, including AWS_SESSION_TOKEN"
# The advice to append to an error message, by error code.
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
# For each request, how error messages describe it, and the permission that it needs.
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
    """Sends the requests for one bucket, with retries.

    The methods raise FileNotFoundError, FileExistsError or StoreError.
    """

    def __init__(self, bucket: str, warn: Callable[[str], None] = lambda text: None) -> None:
        """Prepares the service. `warn` is called with a message when a request keeps failing.

        Raises ModuleNotFoundError if botocore is not installed.
        """
        import botocore.session

        self._bucket = bucket
        self._warn = warn
        self._session = botocore.session.get_session()
        # The botocore clients for normal requests (False) and for hasty requests (True).
        self._clients: dict[bool, BaseClient] = {}

    def url(self, key: str) -> str:
        """Returns the URL of an object or a prefix."""
        return f"s3://{self._bucket}/{key}"

    def call(self, request: str, *, hasty: bool = False, **fields: Any) -> Any:
        """Calls the botocore method named `request`, and returns the response.

        A `hasty` request has a short timeout, and is not retried.
        """
        with self.translated(request, fields.get("Key", fields.get("Prefix", ""))):
            return getattr(self._client(hasty), request)(Bucket=self._bucket, **fields)

    def pages(self, request: str, **fields: Any) -> Iterator[dict[str, Any]]:
        """Yields all pages of the response to a listing request."""
        with self.translated(request, fields.get("Key", fields.get("Prefix", ""))):
            paginator = self._client(hasty=False).get_paginator(request)
            yield from paginator.paginate(Bucket=self._bucket, **fields)

    @contextmanager
    def translated(self, request: str, key: str) -> Iterator[None]:
        """Converts botocore's errors in the `with` block to the errors that this class raises."""
        from botocore.exceptions import BotoCoreError, ClientError
        from botocore.parsers import ResponseParserError
        from urllib3.exceptions import HTTPError

        action, permission = _REQUESTS[request]
        failed = f"cannot {action} {self.url(key)}"
        try:
            yield
        except ClientError as error:
            details = error.response.get("Error", {})
            code = str(details.get("Code") or error.response["ResponseMetadata"]["HTTPStatusCode"])
            if code == "NoSuchKey" and request in ("list_objects_v2", "list_multipart_uploads"):
                # A listing names no key, so the server has mistaken the bucket's name for a key.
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
                advice = f"Check that the credentials have the permission {permission}"
            message = str(details.get("Message") or "request refused").rstrip(".")
            text = f"{message} ({code})"
            raise StoreError(f"{failed}: {text}. {advice}".rstrip(". "), code) from error
        except ResponseParserError as error:
            raise StoreError(f"{failed}: {NOT_S3}") from error
        except (BotoCoreError, HTTPError, OSError, ValueError) as error:
            text, code = _describe_local_error(error)
            raise StoreError(f"{failed}: {text}", code) from error

    def _client(self, hasty: bool) -> BaseClient:
        """Returns the botocore client for normal or for hasty requests, creating it if needed."""
        from botocore.config import Config

        if hasty not in self._clients:
            session = self._session
            # Amazon's other tools read AWS_REGION, but botocore reads only AWS_DEFAULT_REGION.
            region = os.environ.get("AWS_REGION")
            if region:
                session.set_config_variable("region", region)
            if hasty:
                attempts = 1
                timeouts = {"connect_timeout": HASTY_SECS, "read_timeout": HASTY_SECS}
            else:
                attempts = session.get_config_variable("max_attempts") or ATTEMPTS
                timeouts = {"connect_timeout": CONNECT_SECS}
            config = Config(
                # These retries end when a response begins. `bucket.py` resumes a broken download.
                retries={"mode": "standard", "total_max_attempts": attempts},
                # Many servers refuse the checksums that botocore sends by default, or store them as
                # part of the object. They are not needed, because each uploaded part has
                # Content-MD5, and a backup has its own checksums.
                request_checksum_calculation="when_required",
                response_checksum_validation="when_required",
                **timeouts,
            )
            client = session.create_client("s3", config=config)
            self._clients[hasty] = client
            if attempts > _WARNED_ATTEMPT:
                # botocore emits this event after each attempt. The handler only observes it.
                client.meta.events.register(
                    "needs-retry.s3", partial(self._warn_of_retry, attempts)
                )
        return self._clients[hasty]

    def _warn_of_retry(
        self,
        attempts_max: int,
        *,
        attempts: int,
        response: Any,
        caught_exception: Exception | None,
        **_: object,
    ) -> None:
        """Says why a request keeps failing, because its error may be minutes away."""
        if attempts != _WARNED_ATTEMPT:
            return
        if caught_exception is not None:
            reason, _code = _describe_local_error(caught_exception)
        else:
            http_response, body = response
            if "Error" not in body:
                return
            code = body["Error"].get("Code") or http_response.status_code
            reason = f"the server answers with {code}"
        self._warn(f"{self.url('')}: {reason}. Trying up to {attempts_max} times.")


def _describe_local_error(error: Exception) -> tuple[str, str]:
    """Returns the message and the `StoreError` code for an error that the server did not send."""
    from botocore import exceptions as errors
    from urllib3.exceptions import HTTPError

    if isinstance(error, errors.NoCredentialsError):
        return f"no credentials were found. Set {_CREDENTIALS}, or AWS_PROFILE", ""
    if isinstance(error, errors.ProfileNotFound):
        return f"{error}. Check AWS_PROFILE and AWS_CONFIG_FILE", ""
    if "header value" in str(error):
        # Python's "Invalid header value" error quotes the header, which contains the credentials.
        return "the credentials contain a line end or another invalid character", ""
    # Shorten each URL to its scheme and host, and put the message on one line.
    text = re.sub(r'(https?://[^/"\s]+)[^"\s]*', r"\1", str(error))
    text = " ".join(text.split()).rstrip(".")
    if isinstance(error, errors.SSLError):
        return f"{text}. Check AWS_ENDPOINT_URL; for a private CA, set AWS_CA_BUNDLE", ""
    if isinstance(error, errors.ConnectionError):
        return f"{text}. Check AWS_ENDPOINT_URL and AWS_REGION, and that the server runs", BROKEN
    if isinstance(error, errors.HTTPClientError | errors.IncompleteReadError | HTTPError):
        return text, BROKEN
    if "endpoint" in text.lower():
        return f"{text}. AWS_ENDPOINT_URL must have the form https://HOST:PORT", ""
    return text, ""

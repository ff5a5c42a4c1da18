"""Runs an S3 server (SeaweedFS) that both pods and test commands can reach."""

import random
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from chaos.kubernetes import lab

BUCKET = "backups"
REGION = "us-east-1"


@dataclass(frozen=True)
class S3:
    """A running server."""

    endpoint: str
    access_key: str
    secret_key: str

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which a client finds it and signs its requests."""
        return {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ACCESS_KEY_ID": self.access_key,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_DEFAULT_REGION": REGION,
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def request(self, method: str, path: str) -> str:
        """Sends a signed request without a body and returns the answer. Raises Failed."""
        return lab.run(
            *("curl", "--silent", "--show-error", "--fail", "--max-time", "10"),
            *("--aws-sigv4", f"aws:amz:{REGION}:s3", "--request", method),
            *("--user", f"{self.access_key}:{self.secret_key}"),
            *("--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", f"{self.endpoint}/{path}"),
        )


@contextmanager
def server(bucket: str = BUCKET) -> Iterator[S3]:
    """Runs a server with one empty bucket. Raises Failed."""
    # Each part also listens 10,000 ports higher. Several servers may run at once.
    port = random.SystemRandom().randrange(10_000, 16_000, 4)
    s3 = S3(f"http://{lab.CONTROL_ADDRESS}:{port}", "taskq", secrets.token_hex(16))
    with tempfile.TemporaryDirectory(prefix="taskq-s3-") as folder:
        command = lab.inside(
            *("weed", "server", f"-dir={folder}", f"-ip={lab.CONTROL_ADDRESS}"),
            *("-s3", f"-s3.port={port}", "-s3.port.iceberg=0", f"-filer.port={port + 1}"),
            *(f"-master.port={port + 2}", "-master.peers=none", "-master.volumeSizeLimitMB=64"),
            *(f"-volume.port={port + 3}", "-volume.max=100"),
            env=s3.environment,
        )
        with (
            Path(folder, "log").open("w") as log,
            lab.process(command, cwd=folder, stdout=log, stderr=log),
        ):
            lab.until(lambda: s3.request("PUT", bucket) is not None, "the S3 server starts", 90)
            yield s3

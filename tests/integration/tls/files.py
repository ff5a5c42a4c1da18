"""Generates certificate files for tests, with the same code as `taskq certs init`."""

import ssl
from pathlib import Path

from cluster.certificates.authority import Authority, Pair

LOCAL = "127.0.0.1"


class Files:
    """A certificate authority that writes `ca.pem`, `NAME.pem` and `NAME.key` to a folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.authority = Authority.new()
        self.ca = folder / "ca.pem"
        self.ca.write_bytes(self.authority.pair.certificate)

    def node(self, name: str, *hosts: str, days: float = 30) -> tuple[Path, Path]:
        """Issues a certificate for a node and its `hosts`. Returns its path and the key's."""
        return self.write(name, self.authority.issue_node(name, hosts or (LOCAL,), days))

    def client(self, name: str = "client", days: float = 30) -> tuple[Path, Path]:
        """Issues a certificate for a client. Returns its path and the key's."""
        return self.write(name, self.authority.issue_client(name, days))

    def write(self, name: str, pair: Pair) -> tuple[Path, Path]:
        """Writes a certificate and its key, replacing older ones. Returns their paths."""
        paths = self.folder / f"{name}.pem", self.folder / f"{name}.key"
        for path, content in zip(paths, pair, strict=True):
            path.write_bytes(content)
        return paths

    def api(self, name: str, *hosts: str) -> dict[str, object]:
        """Issues a node's certificate, and returns the settings to serve clients with it."""
        cert, key = self.node(name, *hosts)
        return {"api.enable_tls": "true", "api.cert_file": cert, "api.key_file": key}

    def raft(self, name: str) -> dict[str, object]:
        """Returns the settings with which a node authenticates itself to the other members."""
        cert = self.folder / f"{name}.pem"
        key = self.folder / f"{name}.key"
        return {"raft.cert_file": cert, "raft.key_file": key, "raft.ca_file": self.ca}

    def context(self) -> ssl.SSLContext:
        """Returns a client's context that is as strict as the newest Python's default."""
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

"""Passes the kubelet's readiness probe on to `/sparez` of a node, and logs why evictions wait.

    python guard.py HOST:PORT LISTEN_PORT

It needs only Python, so that it runs in the image of any version.
"""

import socket
import ssl
import sys
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

TIMEOUT_SECS = 2


def ask(connection: HTTPConnection) -> tuple[int, str]:
    """The status and the text of the page."""
    try:
        connection.request("GET", "/sparez")
        answer = connection.getresponse()
        return answer.status, answer.read().decode(errors="replace").strip()
    finally:
        connection.close()


def obstacle(nodes: str) -> str:
    """Why no member can be spared, or an empty string."""
    try:
        status, text = ask(HTTPConnection(nodes, timeout=TIMEOUT_SECS))
        if status == 400:  # monitoring.enable_tls. As in a probe, the certificate is not checked.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            status, text = ask(HTTPSConnection(nodes, timeout=TIMEOUT_SECS, context=context))
    except (OSError, HTTPException) as error:
        return f"no ready node answers at {nodes}: {error}"
    return "" if status == 200 else text or f"status {status}"


class Probe(BaseHTTPRequestHandler):
    """Answers 200 while a member can be spared, else 503."""

    timeout = TIMEOUT_SECS
    logged = ""

    def do_GET(self) -> None:
        """Any path."""
        reason = obstacle(sys.argv[1])
        line = f"evictions wait: {reason}" if reason else "one member may be evicted"
        if line != Probe.logged:
            Probe.logged = line
            sys.stderr.write(f"{line}\n")
        self.send_response_only(503 if reason else 200)
        self.end_headers()


if __name__ == "__main__":
    if socket.has_dualstack_ipv6():
        ThreadingTCPServer.address_family = socket.AF_INET6
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer(("", int(sys.argv[2])), Probe).serve_forever()

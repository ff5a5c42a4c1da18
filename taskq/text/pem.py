"""Finds the PEM text in certificate and key files, or says why there is none.

PEM (RFC 7468) is base64 between lines of dashes. OpenSSL finds a block only if these lines are in
ASCII and begin at the start of a line.
"""

from __future__ import annotations

import re

from taskq.text.encoding import NotText, decode

CERTIFICATE, PRIVATE_KEY = "certificate", "private key"
_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----")
# In DER (X.690) a certificate, a key and a bundle are a long SEQUENCE; a bundle begins with its
# version, 3 (RFC 7292).
_DER = re.compile(rb"\x30[\x80-\x84]")
_BUNDLE = re.compile(rb"\x30(\x80|\x81.|\x82..|\x83...|\x84....)\x02\x01\x03", re.DOTALL)
# "-----BEGIN" in base64, as Kubernetes shows what a Secret holds.
_TWICE = "LS0tLS1CRUdJT"


class NotPem(ValueError):
    """The file has no such block. The message says why, and continues a sentence that begins with
    the file's name."""


def pem_of(raw: bytes, wanted: str) -> bytes:
    """The blocks of a file, in a form that OpenSSL reads. `wanted`: CERTIFICATE or PRIVATE_KEY.
    Raises NotPem if there is no such block."""
    if _BUNDLE.match(raw):
        raise NotPem("is a PKCS#12 bundle, not PEM: `openssl pkcs12 -nodes -in FILE` converts it")
    if _DER.match(raw):
        raise NotPem(f"is DER, not PEM: {_conversion(wanted)} converts it")
    try:
        text = decode(raw, ascii_counts=True)
    except NotText:
        raise NotPem(f"contains no {wanted} (PEM)") from None
    if text.lstrip().startswith(_TWICE):
        raise NotPem("is base64-encoded PEM: `base64 -d FILE` decodes it")
    if "\\n" in text:  # in one line, as in JSON
        text = text.replace("\\r", "").replace("\\n", "\n")
    found = _BLOCK.findall(text)
    if not any(name.endswith(wanted.upper()) for name in found):
        others = f", but {' and '.join(dict.fromkeys(found))}" if found else ""
        raise NotPem(f"contains no {wanted} (PEM){others}")
    return "\n".join(line.strip() for line in text.split("\n")).encode()


def _conversion(wanted: str) -> str:
    return f"`openssl {'x509' if wanted == CERTIFICATE else 'pkey'} -inform der -in FILE`"

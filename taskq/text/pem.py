"""Extracts PEM text from certificate and key files, and explains how to convert other formats.

PEM (RFC 7468) is base64 between lines of dashes. OpenSSL finds a block only if these lines are in
ASCII and begin at the start of a line. It skips any other block without an error.
"""

import re

CERTIFICATE = "certificate"
PRIVATE_KEY = "private key"

_BEGIN = re.compile(r"^-----BEGIN ([A-Z0-9 ]+)-----$", re.MULTILINE)
# The last line of a certificate in any shape, unless it is commented out.
_CERTIFICATE_END = re.compile(r"^(?!#).*END CERTIFICATE(?! REQUEST)", re.MULTILINE)
# A line ending, which may be escaped as in JSON.
_LINE_BREAK = re.compile(r"\r*\n|\r|(?:\\r)?\\n")
# The last line of a file that lacked a line ending when another file was appended to it.
_JOINED_END = re.compile(r"-----END [A-Z0-9 ]+-----(?=.)")
# In the binary format DER (X.690), a certificate or key is an ASN.1 SEQUENCE. This matches its tag,
# 0x30, and the first byte of its length.
_DER = re.compile(rb"\x30[\x80-\x84]")
# A PKCS#12 bundle (RFC 7292) is such a SEQUENCE whose first item is the version number 3.
_BUNDLE = re.compile(rb"\x30(\x80|\x81.|\x82..|\x83...|\x84....)\x02\x01\x03", re.DOTALL)
# "-----BEGIN" encoded in base64. A file starts like this if it was copied from a Kubernetes Secret
# without being decoded.
_BASE64_BEGIN = "LS0tLS1CRUdJT"


class NotPem(ValueError):
    """A file lacks the required PEM block. Callers put the file's name before the message."""


def pem_of(raw: bytes, wanted: str) -> bytes:
    """Returns a file's PEM text in a form that OpenSSL accepts.

    `wanted` is CERTIFICATE or PRIVATE_KEY. Raises NotPem if the file has no block of that kind,
    or if OpenSSL would skip one of its certificates.
    """
    if _BUNDLE.match(raw):
        raise NotPem("is a PKCS#12 bundle, not PEM: `openssl pkcs12 -nodes -in FILE` converts it")
    if _DER.match(raw):
        raise NotPem(f"is DER, not PEM: {_conversion(wanted)} converts it")
    # PEM is ASCII. Dropping all other bytes removes marks, and the zero bytes of UTF-16, even in a
    # file that was concatenated from files of different encodings.
    text = raw.replace(b"\0", b"").decode("ascii", "ignore")
    if text.lstrip().startswith(_BASE64_BEGIN):
        raise NotPem("is base64-encoded PEM: `base64 -d FILE` decodes it")
    lines = _LINE_BREAK.split(_JOINED_END.sub(r"\g<0>\n", text))
    text = "\n".join(line.strip() for line in lines)
    labels = _BEGIN.findall(text)
    if len(_CERTIFICATE_END.findall(text)) > labels.count("CERTIFICATE"):
        raise NotPem("has a certificate whose first line is not -----BEGIN CERTIFICATE-----")
    if not any(label.endswith(wanted.upper()) for label in labels):
        distinct_labels = " and ".join(dict.fromkeys(labels))
        others = f", but {distinct_labels}" if labels else ""
        raise NotPem(f"contains no {wanted} (PEM){others}")
    return text.encode()


def _conversion(wanted: str) -> str:
    """Returns the command that converts a DER file to PEM."""
    subcommand = "x509" if wanted == CERTIFICATE else "pkey"
    return f"`openssl {subcommand} -inform der -in FILE`"

"""Declares the `webhooks` settings: which hosts may be notified, and how requests are signed.

The functions that declare a setting come from `fields.py`. They take the default, the help text,
and then the valid values.
"""

import base64
from typing import Annotated

from pydantic import AfterValidator, BeforeValidator, SecretStr

from cluster.config.fields import Number, Whole, count, span, text
from cluster.config.groups import Group, Networks
from cluster.config.numbers import misspelt
from cluster.config.places import as_list
from taskq.messages.webhook_url import Origin
from taskq.text.spelling import plain

# The Standard Webhooks libraries write a secret as this prefix, followed by the key in base64.
KEY_PREFIX = "whsec_"
SECRET_SIZE_MIN = 16
A_SECRET = (
    f"at least {SECRET_SIZE_MIN} characters, or {KEY_PREFIX} followed by at least that many bytes"
    " in base64"
)


def _as_origin(value: object) -> object:
    if not isinstance(value, str):
        return value
    written = plain(value).removesuffix("/")
    if "://" not in written:
        written = f"https://{written}"
    try:
        return str(Origin.parse(written))
    except ValueError as error:
        raise misspelt(str(error)) from None


def key_of(secret: SecretStr) -> bytes:
    """Returns the HMAC key for a secret. Raises ValueError if its base64 is invalid."""
    written = secret.get_secret_value()
    if not written.startswith(KEY_PREFIX):
        return written.encode()
    digits = written.removeprefix(KEY_PREFIX).strip().rstrip("=")
    # Base64 must be padded to a multiple of four characters.
    padding = "=" * (-len(digits) % 4)
    return base64.b64decode(digits + padding, validate=True)


def _long_enough(secret: SecretStr) -> SecretStr:
    if len(key_of(secret)) < SECRET_SIZE_MIN:
        raise ValueError("too short")
    return secret


Secret = Annotated[SecretStr, AfterValidator(_long_enough)]
Hosts = Annotated[tuple[Annotated[str, BeforeValidator(_as_origin)], ...], BeforeValidator(as_list)]


class Webhooks(Group):
    """HTTP requests that notify other programs when a task finishes."""

    allowed_hosts: Hosts = text(
        (),
        "Hosts that a task's notify option may refer to. If the list is empty, webhooks are"
        " disabled.",
        "a list such as hooks.example.com, *.example.com:8443 or http://example.com; the default"
        " is HTTPS on port 443",
    )
    secret: Secret | None = text(
        None, "Secret that signs each request. Receivers use it to verify the signature.", A_SECRET
    )
    previous_secret: Secret | None = text(
        None, "A second secret that adds a second signature during a rotation.", A_SECRET
    )
    own_networks: Networks = text(
        (),
        "Private networks that webhooks may call. All other non-public addresses are refused.",
        "a list of networks or addresses, such as 10.20.0.0/24",
    )
    timeout_secs: Number = span(
        10,
        "Timeout for one delivery attempt, from the DNS lookup to the response.",
        least=0.1,
        most=300,
        unit="seconds",
    )
    concurrency: Whole = count(
        128,
        "Maximum number of concurrent webhook requests from this node, to all receivers.",
        least=1,
        most=1000,
    )

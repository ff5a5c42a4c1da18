"""No traceback shows a key, in a message or in the variables of a frame."""

import sys
import traceback

import pytest

import taskq
from taskq.contrib.celery.location import locate

KEY = taskq.Encrypted.create_key()
URL = f"taskq://{KEY}@127.0.0.1:1"


def shown(error):
    """All that an error tracker can record, including suppressed contexts."""
    if error is None:
        return ""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    variables = [one.f_locals for one in frames if not one.f_code.co_name.startswith("test_")]
    return f"{error!r} {variables} {shown(error.__cause__)} {shown(error.__context__)}"


def failing_vault():
    key = KEY
    yield key
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("call", "kind"),
    [
        (lambda: taskq.Encrypted(failing_vault()), KeyboardInterrupt),
        (lambda: taskq.Encrypted([KEY], codec=KEY), ValueError),
        (lambda: taskq.Encrypted(key=KEY), TypeError),
        (lambda: taskq.Client(f"{URL}x"), ValueError),
        (lambda: taskq.Client(URL, timeout=[]), TypeError),
        (lambda: taskq.AsyncClient(URL, ca_file="ca.pem"), ValueError),
        (lambda: taskq.Client("taskqs://127.0.0.1:1", ca_file="/missing"), ValueError),
        (lambda: taskq.Client("taskq://127.0.0.1:1"), ValueError),
        (lambda: locate(f"{URL}?typo=1"), ValueError),
    ],
)
def test_invalid_arguments(call, kind, monkeypatch):
    monkeypatch.setenv("TASKQ_API_KEY", f"Bearer {KEY}")
    with pytest.raises(kind) as raised:
        call()
    assert KEY[4:] not in shown(raised.value)


def test_a_cipher_that_is_not_allowed(monkeypatch):
    def refuse(secret):
        raise RuntimeError("not in FIPS mode")

    monkeypatch.setattr("cryptography.hazmat.primitives.ciphers.aead.AESSIV", refuse)
    with pytest.raises(RuntimeError) as raised:
        taskq.Encrypted([KEY])
    assert KEY[4:] not in shown(raised.value)
    assert "'secret'" not in shown(raised.value)


def test_without_the_package(monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography.hazmat.primitives.ciphers.aead", None)
    with pytest.raises(ImportError, match="pip install") as raised:
        taskq.Encrypted([KEY])
    assert "'secret'" not in shown(raised.value)


def test_an_earlier_error_of_the_caller_keeps_its_variables():
    def charge(order):
        raise LookupError

    try:
        charge(17)
    except LookupError:
        with pytest.raises(TypeError) as raised:
            taskq.Encrypted(KEY)
    assert "'order': 17" in shown(raised.value)

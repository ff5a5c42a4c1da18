"""Pool processes run `manage.py` as it was started."""

import sys

import pytest

from taskq.functions.django_setup import _as_started


@pytest.mark.parametrize("options", [[], ["-u", "-W", "error"]])
def test_the_script_may_have_changed_its_arguments_and_directory(monkeypatch, options):
    monkeypatch.setattr(sys, "orig_argv", ["python", *options, "manage.py", "prod", "taskq_worker"])
    monkeypatch.setattr(sys, "argv", ["manage.py", "taskq_worker"])
    monkeypatch.setattr(sys.modules["__main__"], "__file__", "/srv/shop/manage.py", raising=False)
    assert _as_started() == (["manage.py", "prod", "taskq_worker"], "/srv/shop/")

"""Where a client's key comes from; that it is read anew, and shown nowhere."""

from pathlib import Path

import pytest

from taskq.client.network.credential import KEY_VARIABLE, Credential
from taskq.errors import ConnectionFailed


def test_the_url_wins_then_the_environment_then_none() -> None:
    given = {KEY_VARIABLE: " of-the-environment\n"}
    assert Credential("of-the-url", given).now() == "of-the-url"
    assert Credential(None, given).now() == "of-the-environment"
    assert Credential(None, {}).now() is None
    assert Credential(None, {KEY_VARIABLE: ""}).now() is None


def test_a_file_is_read_for_each_connection(tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_text("first\n")
    credential = Credential(None, {KEY_VARIABLE: f"@{file}"})
    assert credential.now() == "first"
    file.write_text("second\n")
    assert credential.now() == "second"
    file.unlink()
    with pytest.raises(ConnectionFailed, match="No such file"):
        credential.now()


def test_keys_with_what_files_and_docker_add(tmp_path: Path) -> None:
    for given in ('"the-key"', "'the-key'", "the-key\r\n", "\ufeffthe-key"):
        assert Credential(None, {KEY_VARIABLE: given}).now() == "the-key"
    file = tmp_path / "key"
    for raw in ("\ufeffthe-key\r\n".encode("utf-16-le"), b"\xef\xbb\xbfthe-key\r", b'"the-key"\n'):
        file.write_bytes(raw)
        assert Credential(None, {KEY_VARIABLE: f'"@{file}"'}).now() == "the-key"


def test_a_key_file_in_a_code_page_is_to_be_saved_as_utf_8(tmp_path: Path) -> None:
    file = tmp_path / "mailer.key"
    file.write_text("“the-key”", "cp1252")
    with pytest.raises(ValueError, match=r"mailer\.key .*save it as UTF-8"):
        Credential(None, {KEY_VARIABLE: f"@{file}"})


def test_a_key_file_in_the_home_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "key").write_text("the-key\n")
    assert Credential(None, {KEY_VARIABLE: "@~/key"}).now() == "the-key"


@pytest.mark.parametrize("text", ["", "\n", "-----BEGIN PRIVATE KEY-----\nsecret", "x" * 501, "é"])
def test_a_file_that_holds_no_key_is_named_and_none_of_it_shown(tmp_path: Path, text: str) -> None:
    file = tmp_path / "key"
    file.write_text(text, "utf-8")
    with pytest.raises(ValueError, match=r"contains no key|instead of a key") as raised:
        Credential(None, {KEY_VARIABLE: f"@{file}"})
    assert "secret" not in str(raised.value)
    assert str(file) in str(raised.value)


def test_a_file_with_more_than_the_key_is_told_apart(tmp_path: Path) -> None:
    """As of `taskq keys create > file`, which has the entry, too."""
    file = tmp_path / "key"
    file.write_text("tq_secret\n- {role: admin}\n")
    with pytest.raises(ValueError, match="several lines instead of a key") as raised:
        Credential(None, {KEY_VARIABLE: f"@{file}"})
    assert "secret" not in str(raised.value)
    with pytest.raises(ValueError, match="several words instead of a key"):
        Credential(None, {KEY_VARIABLE: "two words"})


def test_a_variable_that_holds_no_key_is_not_shown() -> None:
    with pytest.raises(ValueError, match="instead of a key") as raised:
        Credential(None, {KEY_VARIABLE: "two words"})
    assert "two" not in str(raised.value)


def test_no_key_is_in_a_repr() -> None:
    assert "of-the-url" not in repr(Credential("of-the-url", {}))

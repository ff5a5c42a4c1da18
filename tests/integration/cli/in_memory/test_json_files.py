"""A payload file that is called JSON gets a warning if a worker could not read it."""

import pytest

pytestmark = pytest.mark.usefixtures("broker")

COMMANDS = [("submit", "q", "report"), ("schedules", "put", "s", "q", "report", "--cron", "@daily")]
GOOD = '{"kwargs": {"region": "Köln"}}'


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(
    ("name", "content", "warning"),
    [
        ("a.json", b'{"args": [],\n}', "a.json is not valid JSON: Illegal trailing comma"),
        ("a.JSON", "{,}".encode("utf-16"), "a.JSON is not valid JSON"),
        ("a.json", GOOD.encode("cp1252"), "a.json is not UTF-8 text: save it as UTF-8"),
        ("a.json", b"[" * 65_000, "nested too deeply"),  # more than a stack of 8 MiB holds
        ("a.json", GOOD.encode("utf-8-sig"), ""),
        ("a.json", GOOD.encode("utf-16"), ""),
        ("a.txt", b"{,}", ""),
    ],
    ids=["comma", "utf-16 comma", "code page", "deep", "bom", "utf-16", "bytes"],
)
def test_a_file_is_checked_as_a_worker_reads_it(taskq, tmp_path, command, name, content, warning):
    (tmp_path / name).write_bytes(content)
    outcome = taskq(*command, "--file", str(tmp_path / name))
    assert outcome.exit_code == 0
    assert warning in outcome.stderr
    assert ("will fail" in outcome.stderr) == bool(warning)


@pytest.mark.parametrize(("kind", "warns"), [("application/json", True), ("text/plain", False)])
def test_a_header_decides_what_the_file_is(taskq, kind, warns):
    outcome = taskq("submit", "q", "--file", "-", "--header", f"content-type={kind}", stdin="{,}")
    assert ("is not valid JSON" in outcome.stderr) == warns

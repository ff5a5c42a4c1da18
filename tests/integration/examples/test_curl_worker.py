"""examples/curl_worker: a worker of a few lines of shell, against a real node."""

import re
import shutil

import httpx
import pytest

from tests.integration.examples.conftest import Example

pytestmark = pytest.mark.skipif(
    not (shutil.which("curl") and shutil.which("jq")),
    reason="curl or jq is not installed: examples/curl_worker was NOT tested",
)


@pytest.mark.slow
def test_it_counts_words_and_fails_what_is_none(example: Example) -> None:
    example.with_rest()
    up = example.up()
    found = re.search(r"REST: (\S+)", up.log)
    assert found is not None
    worker = example.start(f"{example.command('sh worker.sh')} {found[1]}")
    worker.printed("Worker for words.")
    with httpx.Client(base_url=found[1], timeout=40) as client:

        def ended(task: dict[str, object]) -> dict[str, object]:
            where = client.post("/v1/queues/words/tasks", json=task).headers["Location"]
            view: dict[str, object] = client.get(where, params={"wait": 30}).json()
            return view

        assert ended({"args": ['to be "or" not\n to be']})["result"] == 6
        assert ended({"args": [""]})["result"] == 0
        bad = ended({"args": [5]})
        assert (bad["state"], bad["reason"]) == ("dead", "the argument is no text")

"""The pages on Kubernetes: what `make kubernetes` plays of them, and how it reads them."""

import pytest
import yaml

from chaos.kubernetes import lab
from chaos.kubernetes.pages import NOT_PLAYED, READINGS, substitutions
from chaos.kubernetes.pages.reader import FOLDER, substituted
from chaos.kubernetes.pages.steps import Command, File, Shown, steps_of

PAGES = {path.name: path.read_text("utf-8") for path in (lab.ROOT / FOLDER).glob("*.md")}


def test_every_page_is_played() -> None:
    assert sorted(page for one in READINGS.values() for page in one.pages) == sorted(PAGES)


def test_every_block_is_played_or_has_a_reason() -> None:
    shown = [one.text for page in PAGES.values() for one in steps_of(page) if type(one) is Shown]
    assert [text for text in shown if not any(part in text for part in NOT_PLAYED)] == []
    assert [part for part in NOT_PLAYED if not any(part in text for text in shown)] == []


def test_the_steps_of_a_page() -> None:
    page = """Not `this.yaml`, but `values.yaml`:

```yaml
a: 1
```

1. In a list:

   ```console
   $ one \\
       two |
       three
   printed
   $ silent
   ```

```console
no prompt
```
"""
    assert list(steps_of(page)) == [
        File(4, "values.yaml", "a: 1\n"),
        Command(10, "one \\\n    two |\n    three", "printed\n"),
        Command(14, "silent", ""),
        Shown(18, "no prompt\n"),
    ]


@pytest.mark.parametrize(
    ("shown", "printed", "same"),
    [
        ("a b\n", "\n a   b ", True),
        ("", "Warning: deprecated\n", False),
        ("a\n", "a\nb\n", False),
        ("...\nb\n...\n", "b\n", True),
        ("...\nAll 3 nodes\n", "x\ny\nAll 3 nodes\n", True),
        ("...\nAll 3 nodes\n", "x\nNot All 3 nodes\n", False),
        ("a...c\n", "abc\n", True),
        ("a...c\n", "a\nc\n", False),
        ("a.c\n", "abc\n", False),
    ],
)
def test_an_output_is_compared(shown: str, printed: str, same: bool) -> None:
    assert Command(1, "true", shown).matches(printed) is same


def test_an_edit_keeps_the_rest_of_the_file() -> None:
    edit = File(1, "values.yaml", "a: {b: null, list: [2]}")
    after = yaml.safe_load(edit.merged_into("a: {b: 1, c: 1, list: [1]}\nd: 1"))
    assert after == {"a": {"b": None, "c": 1, "list": [2]}, "d": 1}


def test_every_image_becomes_the_one_under_test() -> None:
    written = "registry.example.com/taskq:0.3.0 image.tag=dev newTag: 0.3.0.dev0 taskq:6379"
    real = 'taskq:123 image.tag=123 newTag: "123" taskq:6379'
    assert substituted(written, substitutions("taskq:123", "")) == real

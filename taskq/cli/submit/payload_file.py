"""Checks a file that is sent as a JSON payload."""

from collections.abc import Mapping
from typing import BinaryIO

from taskq.cli.command import warn
from taskq.text.encoding import NOT_TEXT
from taskq.typed.codec import CONTENT_TYPE_HEADER, JSON, codec_of


def warn_unless_json(file: BinaryIO | None, payload: bytes, headers: Mapping[str, str]) -> None:
    """Prints a warning if the headers declare a JSON payload, but the file is not valid JSON.

    This is not an error, because the task's function may accept raw bytes.
    """
    if file is None or codec_of(headers.get(CONTENT_TYPE_HEADER)) is not JSON:
        return
    problem = _problem_of(payload)
    if problem:
        name = getattr(file, "name", "The file")
        result = "It is sent as it is, so a task that reads it as JSON will fail."
        warn(f"{name} {problem}. {result}")


def _problem_of(payload: bytes) -> str:
    """Returns a phrase such as "is not valid JSON: ...", or an empty string for a valid payload."""
    try:
        JSON.decode(payload)
    except RecursionError:
        return "is JSON that is nested too deeply"
    except UnicodeDecodeError:
        return NOT_TEXT
    except ValueError as error:
        return f"is not valid JSON: {error}"
    return ""

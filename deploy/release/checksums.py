"""The folder of a release: its files, and their checksums as `sha256sum --check` reads them."""

import hashlib
import shutil
from pathlib import Path

SUMS = "SHA256SUMS"


def deliver(files: list[Path], folder: Path) -> None:
    """Moves `files` into `folder`. They replace those of the run before, so that files of two
    commits are never listed together. Other files in the folder stay."""
    folder.mkdir(parents=True, exist_ok=True)
    sums = folder / SUMS
    if sums.exists():
        listed = {line.partition("  ")[2] for line in sums.read_text("utf-8").splitlines()}
        for path in folder.iterdir():
            if path.name in listed:
                path.unlink()
    moved = sorted(Path(shutil.move(path, folder / path.name)) for path in files)
    sums.write_text("".join(f"{_sha256(path)}  {path.name}\n" for path in moved), "utf-8")


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

"""Imports the Python binding for LevelDB, which is either plyvel or its fork plyvel-next.

The fork has wheels for more platforms, and `pyproject.toml` chooses which package is installed.
Both have the same interface and the same file format.
"""

# Prefer the fork, because an upgraded environment may still contain an old build of plyvel.
try:
    import plyvel_next as plyvel
except ModuleNotFoundError:
    import plyvel

__all__ = ["plyvel"]

"""LevelDB's binding: plyvel, or its fork plyvel-next, which has wheels for more platforms.

pyproject.toml chooses one of them. They have the same interface, and read each other's files.
"""

# The fork comes first: an upgraded environment may still have a plyvel that was compiled there.
try:
    import plyvel_next as plyvel
except ModuleNotFoundError:
    import plyvel

__all__ = ["plyvel"]

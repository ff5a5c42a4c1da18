"""The plain program, once for each system. Its processes run in this folder, and import nothing
from `bench`, so that they can use the taskq of another commit."""

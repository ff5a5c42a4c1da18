"""The same ordinary program, written once for each system.

The programs run in this folder. They import nothing from `bench`, so that they can use taskq from
another commit.
"""

"""The same workflows, written once for each system.

The programs run in this folder. They import nothing from `bench`, because the other systems have
their own Python environment.
"""

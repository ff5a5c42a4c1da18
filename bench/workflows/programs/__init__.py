"""The same workflows, once for each system. Their processes run in this folder and import nothing
from `bench`: the peers have a Python environment of their own."""

"""Describes the health of a cluster's members. Nodes and the command line share this code."""

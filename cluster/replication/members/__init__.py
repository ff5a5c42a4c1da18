"""Determines who the cluster's members are, from its founding through later changes."""

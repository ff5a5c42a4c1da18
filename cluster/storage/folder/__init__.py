"""Manages the small files in a node's data folder, such as its lock, identity and markers."""

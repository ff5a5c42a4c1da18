"""Implements the Raft algorithm: elections, log replication, commits and membership changes."""

"""Runs a worker or the relay of an outbox; checks, lists and stops workers."""

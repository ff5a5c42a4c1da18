"""Forwards clients' requests from a follower to the leader, and relays the answers."""

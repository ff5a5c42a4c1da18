"""A node as the others see it, above the connections of `peers/`: its version, its settings as a
member, what it tells about itself, and which part of it gets each message."""

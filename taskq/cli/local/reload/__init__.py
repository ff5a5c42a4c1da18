"""The command `taskq reload`, and the socket through which it reaches `taskq up`."""

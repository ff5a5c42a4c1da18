"""What the client knows about the process that it runs in: green threads, forks, a stalled loop."""

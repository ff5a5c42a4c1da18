"""What a program adds to all its runs: hooks, carried context variables, Sentry."""

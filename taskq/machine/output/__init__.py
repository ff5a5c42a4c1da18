"""What runs tell while they run: output, progress and logs (`docs/internals/output.md`)."""

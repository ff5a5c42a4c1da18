"""Text that people write and read: durations, rates, hosts, files and reasons. Pure."""

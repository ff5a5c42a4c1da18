"""The client's groups of related operations, such as `client.limits` and `client.schedules`."""

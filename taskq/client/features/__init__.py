"""What `client.limits`, `client.schedules` and their like are made of."""

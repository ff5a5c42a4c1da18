"""The pure state machine of the queue. Its interface is `Machine`; it has no I/O and no clock."""

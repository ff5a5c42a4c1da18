"""The leader's periodic maintenance, such as expiring leases and deleting old tasks."""

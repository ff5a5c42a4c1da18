"""Tracks requests in progress, with their retries, deadlines and batches. It opens no sockets."""

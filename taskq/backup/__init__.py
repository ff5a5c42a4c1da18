"""Writes, reads, verifies and stores the backup files of a cluster.

    file_format   defines the file format, with its writer and its reader
    fetching      downloads a backup from a node
    contents      counts the records in a backup, and checks that they are consistent
    store         defines the interface of a place where backups are kept
    folder        implements that interface for a local folder
    bucket        implements that interface for S3
    s3_service    sends requests to S3; no other module imports botocore
    location      parses the path or URL of a backup
    series        names backups, finds the newest, and selects old backups for deletion

This package does not depend on the server's code. `cluster/replication/offline/restoring.py`
creates a data folder from a backup.
"""

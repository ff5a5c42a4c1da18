"""Backup files: their format, where they are kept, and how they are written, read and checked.

    file_format   the bytes of a file, its writer and its reader
    contents      counts what the chunks hold
    store         what a place for backups can do; folder and bucket are the two kinds
    s3_service    requests to a bucket, their settings and errors; the only importer of botocore
    location      the store and the name that an argument means
    series        the backups of a store: their names, the newest one, and those to delete

None of it needs the broker. `taskq/backup/fetching.py` fetches a backup from a node, and
`cluster/replication/offline/restoring.py` makes a data folder of one.
"""

"""Backup files: their format, where they are kept, and how they are written, read and checked.

    file_format   the bytes of a file; pure
    writing       writes a file, which appears only when it is complete
    reading       reads the chunks of a file, and checks them
    contents      counts what the chunks hold
    store         what a place for backups can do; folder and s3/ are the two kinds
    location      the store and the name that an argument means
    series        the backups of a store: their names, the newest one, and those to delete

None of it needs the broker. `taskq/client/backup.py` fetches a backup from a node, and
`cluster/replication/offline/restoring.py` makes a data folder of one.
"""

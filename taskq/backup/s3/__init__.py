"""Backups in S3, or in a server that is compatible with it. It needs the extra [s3].

service    requests, their settings and their errors; the only importer of botocore
bucket     a prefix as a `Store`
upload     writes an object in parts
download   reads an object, and continues after a broken connection
"""

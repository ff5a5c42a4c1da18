"""Compares `--preload` with Celery's prefork pool, for an app that imports large packages."""

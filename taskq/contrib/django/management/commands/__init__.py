"""The commands that taskq adds to `manage.py`. Each module defines one command."""

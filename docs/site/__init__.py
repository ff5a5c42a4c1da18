"""The manual as a site: `make site`. Only `hooks.py` needs MkDocs."""

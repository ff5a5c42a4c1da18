"""Prepares its process before Django is set up, as many projects do."""

import os
import sys

if __name__ == "__main__":
    os.environ["PREPARED_IN"] = str(os.getpid())
    from django.core.management import execute_from_command_line

    execute_from_command_line(sys.argv)

"""No worker imports this module at its start."""

from shop.tasks import task


@task
def found():
    return "found"

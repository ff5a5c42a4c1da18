"""The task. `python manage.py taskq_worker` runs it."""

from typing import TYPE_CHECKING

import django
from django.contrib.auth.models import User

if TYPE_CHECKING or django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task


@task(queue_name="mails")
def send_mail(user_id: int, subject: str) -> bool:
    """Writes to a user. Returns false if the user has left meanwhile."""
    user = User.objects.filter(pk=user_id).first()
    if user is not None:
        user.email_user(subject, f"Hello, {user.username}.")
    return user is not None

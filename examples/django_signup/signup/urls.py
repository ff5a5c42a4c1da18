"""One view: it makes a user and enqueues two mails, in one transaction."""

from datetime import timedelta

from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.utils import timezone
from django.views.decorators.http import require_POST

from signup.tasks import send_mail


def sign_up(request: HttpRequest) -> JsonResponse:
    user = User(username=request.POST.get("name", ""), email=request.POST.get("email", ""))
    user.set_unusable_password()
    try:
        user.full_clean()
    except ValidationError as error:
        return JsonResponse(error.message_dict, status=400)
    next_week = timezone.now() + timedelta(days=7)
    # The tasks are submitted at the commit, so the worker finds the user.
    with transaction.atomic():  # pyright: ignore[reportGeneralTypeIssues]
        user.save()
        welcome = send_mail.using(priority=50).enqueue(user.pk, "Welcome")
        tips = send_mail.using(run_after=next_week).enqueue(user.pk, "Tips for your second week")
    return JsonResponse({"welcome": welcome.id, "tips": tips.id}, status=201)


urlpatterns = [path("users", require_POST(sign_up))]

"""A project for both task frameworks. The test copies it, and names the cluster in SHOP_URL."""

import os

import django

SECRET_KEY = "only for tests"
TIME_ZONE = "Asia/Tokyo"
INSTALLED_APPS = ["taskq.contrib.django", "shop"]
if django.VERSION < (6,):
    INSTALLED_APPS.append("django_tasks")
DATABASES = {
    alias: {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{alias}.sqlite3",
        "TEST": {"NAME": f"test-{alias}.sqlite3"},  # Django never closes one in memory
    }
    for alias in ("default", "other")
}
TASKS = {
    "default": {
        "BACKEND": "taskq.contrib.django.Backend",
        "QUEUES": ["default", "ordered", "unserved", "together"],
        "OPTIONS": {"url": os.environ["SHOP_URL"]},
    }
}

"""Settings for development. Mails become files in the folder `mails`."""

from pathlib import Path

BASE_DIR = Path(__file__).parents[1]
DEBUG = True
SECRET_KEY = "only for this example"
ROOT_URLCONF = "signup.urls"
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "taskq.contrib.django",
    "signup",
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
EMAIL_BACKEND = "django.core.mail.backends.filebased.EmailBackend"
EMAIL_FILE_PATH = BASE_DIR / "mails"

TASKS = {
    "default": {
        "BACKEND": "taskq.contrib.django.Backend",
        "QUEUES": ["mails"],
        "OPTIONS": {"max_retries": 5, "timeout": 60},
    }
}

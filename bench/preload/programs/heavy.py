"""The large imports and the task function that both benchmark apps share."""

import importlib
import os
import time
from pathlib import Path

import django
from django.conf import settings
from django.template import Context, Engine

# By name, so that the type checker needs neither package.
pandas = importlib.import_module("pandas")
stats = importlib.import_module("scipy.stats")

settings.configure(
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()


def work(folder: str) -> str:
    """Waits until the benchmark has seen all slots busy, and then writes a small report."""
    Path(folder, str(os.getpid())).touch()
    while not Path(folder, "go").exists():
        time.sleep(0.05)
    orders = pandas.DataFrame({"day": range(10_000), "total": range(0, 30_000, 3)})
    weeks = orders.groupby(orders["day"] // 7).sum()
    trend = stats.linregress(weeks["day"], weeks["total"])
    report = Engine().from_string("Sales grow by {{ slope }} a day.")
    return str(report.render(Context({"slope": str(trend.slope)})))

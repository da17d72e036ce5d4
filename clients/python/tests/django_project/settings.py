import os

import django

INSTALLED_APPS = ["django_project", *(["django_tasks"] if django.VERSION < (6,) else [])]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["SQLITE_FILE"]},
    "postgres": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ.get("PGDATABASE", "postgres")},
}
TASKS = {
    "default": {
        "BACKEND": "mortarmq.django.tasks.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"max_attempts": 2},
    }
}

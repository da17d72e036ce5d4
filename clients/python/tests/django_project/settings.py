import os

USES_BACKPORT = "USES_BACKPORT" in os.environ
INSTALLED_APPS = ["django_project", "mortarmq.django", *(["django_tasks"] if USES_BACKPORT else [])]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = True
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

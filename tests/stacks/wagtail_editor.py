"""Runs inside a Wagtail site. It renames documents in the admin, and prints how many a search finds afterwards."""

import sys

import django

django.setup()

from django.contrib.auth import get_user_model  # noqa: E402
from django.core.files.base import ContentFile  # noqa: E402
from django.db import connection  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import reverse  # noqa: E402
from wagtail.documents.models import Document  # noqa: E402

from harness import until  # noqa: E402
from mortarmq.django.tasks import app  # noqa: E402


def are_jobs_done():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM mortarmq_unsent_job")
        if cursor.fetchall():
            return False
    paths = app().client.balance("django.default")["paths"]
    return all(path["depth"] == 0 for path in paths)


def main(count):
    editor = Client()
    editor.force_login(get_user_model().objects.create_superuser("editor"))
    documents = [Document.objects.create(title="draft", file=ContentFile(b"a", "a.txt")) for _ in range(count)]
    until(are_jobs_done, 300)

    for document in documents:
        form = {"title": f"renamed{document.id}x", "collection": document.collection_id}
        assert editor.post(reverse("wagtaildocs:edit", args=[document.id]), form).status_code == 302
        # A worker without a backlog reads the row soonest.
        until(are_jobs_done, 300, interval_s=0.01)
    print(sum(list(Document.objects.search(f"renamed{it.id}x")) == [it] for it in documents))


main(int(sys.argv[1]))

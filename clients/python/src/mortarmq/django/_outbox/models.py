"""The tables. A job moves from the first to the second when the broker has stored it."""

from django.db import models


class _Job(models.Model):
    topic: models.CharField[str, str] = models.CharField(max_length=200)
    backend: models.CharField[str, str] = models.CharField(max_length=200)
    """The alias in `TASKS`, or empty for an app of `mortarmq.tasks`. With `topic`, it selects the broker."""

    class Meta:
        abstract = True


class UnsentJob(_Job):
    position: models.BigAutoField[int, int] = models.BigAutoField(primary_key=True)
    id: models.CharField[str, str] = models.CharField(max_length=36, unique=True)
    """The id that `enqueue` has returned."""
    message: models.TextField[str, str] = models.TextField()
    """An element of a batch produce, as JSON in ASCII, which every database can store."""
    enqueued_ms: models.BigIntegerField[int, int] = models.BigIntegerField()
    """When the message's delay and TTL began."""
    error: models.TextField[str | None, str | None] = models.TextField(null=True)
    """Why the broker has refused the job. Senders skip it until this is null again."""
    producer_id: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)
    """With `producer_seq`, identifies a publish of the job that got no response, so that any sender can repeat it."""
    producer_seq: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)

    class Meta:
        db_table = "mortarmq_unsent_job"
        default_permissions = ()


class SentJob(_Job):
    id: models.CharField[str, str] = models.CharField(max_length=36, primary_key=True)
    """The id that `enqueue` has returned."""
    broker_id: models.CharField[str, str] = models.CharField(max_length=100)
    checked_ms: models.BigIntegerField[int, int] = models.BigIntegerField(db_index=True)
    """When the broker was last seen to have the job."""

    class Meta:
        db_table = "mortarmq_sent_job"
        default_permissions = ()

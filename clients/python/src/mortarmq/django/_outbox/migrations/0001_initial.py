from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = [
        migrations.CreateModel(
            name="UnsentJob",
            fields=[
                ("position", models.BigAutoField(primary_key=True, serialize=False)),
                ("id", models.CharField(max_length=36, unique=True)),
                ("topic", models.CharField(max_length=200)),
                ("backend", models.CharField(max_length=200)),
                ("message", models.TextField()),
                ("enqueued_ms", models.BigIntegerField()),
                ("error", models.TextField(null=True)),
                ("producer_id", models.BigIntegerField(null=True)),
                ("producer_seq", models.BigIntegerField(null=True)),
            ],
            options={"db_table": "mortarmq_unsent_job", "default_permissions": ()},
        ),
        migrations.CreateModel(
            name="SentJob",
            fields=[
                ("id", models.CharField(max_length=36, primary_key=True, serialize=False)),
                ("topic", models.CharField(max_length=200)),
                ("backend", models.CharField(max_length=200)),
                ("broker_id", models.CharField(max_length=100)),
                ("checked_ms", models.BigIntegerField(db_index=True)),
            ],
            options={"db_table": "mortarmq_sent_job", "default_permissions": ()},
        ),
    ]

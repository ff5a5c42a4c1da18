"""Creates the outbox table, which holds tasks until they are sent to the cluster."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """Creates the table of the outbox, with its indexes."""

    initial = True

    operations = (
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("state", models.SmallIntegerField()),
                ("subject", models.CharField(max_length=36)),
                ("receiver", models.CharField(max_length=36)),
                ("added_ms", models.BigIntegerField()),
                ("error", models.TextField()),
                ("body", models.BinaryField()),
            ],
            options={
                "db_table": "taskq_outbox",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["state", "id"], name="taskq_outbox_state"),
                    models.Index(fields=["subject", "state", "id"], name="taskq_outbox_subject"),
                ],
            },
        ),
    )

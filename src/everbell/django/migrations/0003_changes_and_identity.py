"""Creates the tables of waiting schedule changes, and of the project's id."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """See ``models``."""

    dependencies = (("everbell", "0002_requestedrun"),)
    operations = (
        migrations.CreateModel(
            name="ScheduleChanges",
            fields=[
                ("id", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("due_us", models.BigIntegerField(db_index=True)),
                ("lines", models.TextField()),
            ],
            options={"default_permissions": ()},
        ),
        migrations.CreateModel(
            name="Identity",
            fields=[
                ("id", models.SmallIntegerField(primary_key=True, serialize=False)),
                ("project_id", models.CharField(max_length=64)),
            ],
            options={"default_permissions": ()},
        ),
    )

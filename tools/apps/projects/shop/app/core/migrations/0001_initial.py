"""The first release."""

from django.db import migrations, models

COLUMNS = [
    ("id", models.BigAutoField(primary_key=True)),
    ("ref", models.TextField()),
    ("note", models.TextField()),
    ("file", models.FileField()),
]


class Migration(migrations.Migration):
    """Creates the table of orders."""

    initial = True
    operations = (migrations.CreateModel("Order", COLUMNS),)

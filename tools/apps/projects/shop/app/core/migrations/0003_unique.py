"""A bad release. Its migration passes on an empty database, and fails on real orders."""

from django.db import migrations


class Migration(migrations.Migration):
    """Allows only one note of each length."""

    dependencies = (("core", "0002_index"),)
    operations = (migrations.RunSQL("create unique index by_length on core_order (length(note))"),)

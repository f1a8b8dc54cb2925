"""A good release. The replicas of the first one keep working after its migration."""

from django.db import migrations


class Migration(migrations.Migration):
    """Indexes the orders by their reference."""

    dependencies = (("core", "0001_initial"),)
    operations = (migrations.RunSQL("create index by_ref on core_order (ref)"),)

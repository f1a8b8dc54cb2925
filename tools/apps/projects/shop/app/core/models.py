"""The shop's table."""

from django.db import models


class Order(models.Model):
    """A customer's order, with the file that belongs to it."""

    ref = models.TextField()
    note = models.TextField()
    file = models.FileField()

"""The jobs of the worker."""

import django
from django.apps import apps
from django.core.mail import EmailMessage
from django.db import connection

django.setup()
Order = apps.get_model("core", "Order")


def confirm(key: int) -> None:
    """Mail the order with its upload. That fails unless the worker sees the files of `web`."""
    try:
        order = Order.objects.get(pk=key)
    finally:
        connection.close()  # the database may restart before the next job
    mail = EmailMessage(f"Order {order.ref}", order.note, to=["customer@example.org"])
    mail.attach_file(order.file.path)
    mail.send()


def count_orders() -> None:
    """Log the number of orders."""
    try:
        print(Order.objects.count(), "orders")
    finally:
        connection.close()

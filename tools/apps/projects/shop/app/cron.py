"""The schedule that `rq cron` follows."""

from core.tasks import count_orders
from rq import cron

cron.register(count_orders, queue_name="default", interval=60)

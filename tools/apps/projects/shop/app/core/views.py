"""The shop's pages and their addresses."""

import time
from pathlib import Path

from django.conf import settings
from django.http import FileResponse, Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from redis import Redis
from rq import Queue

from core.models import Order

RELEASE = max(file.stem for file in Path(__file__).with_name("migrations").glob("0*.py"))
QUEUE = Queue(connection=Redis("redis", socket_timeout=5))


def home(_: HttpRequest) -> HttpResponse:
    """Show a page that needs the database."""
    return HttpResponse(f"{Order.objects.count()} orders\n")


def place_order(request: HttpRequest) -> HttpResponse:
    """Save an order, queue its mail, and say for how long this replica has been running."""
    form = request.POST
    order = Order.objects.create(ref=form["ref"], note=form["note"], file=request.FILES["file"])
    QUEUE.enqueue("core.tasks.confirm", order.pk)
    return JsonResponse({"uptime_s": time.monotonic() - settings.STARTED_S})


def orders(_: HttpRequest) -> HttpResponse:
    """List all orders."""
    return JsonResponse({"orders": list(Order.objects.values("id", "ref", "note"))})


def upload(_: HttpRequest, key: int) -> FileResponse:
    """Serve the file of an order."""
    try:
        return FileResponse(get_object_or_404(Order, pk=key).file.open())
    except FileNotFoundError as error:
        raise Http404 from error


urlpatterns = [
    path("", home),
    path("order", place_order),
    path("orders", orders),
    path("uploads/<int:key>", upload),
    path("healthz", lambda _: HttpResponse("ok")),
    path(f"releases/{RELEASE}", lambda _: HttpResponse("ok")),
]

"""Decide which tags to resolve, and which new images to release."""

import math

from meshswarm.formats import cron
from meshswarm.model.service import Service
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.model.vitals import TIMEZONE, UPDATE, WINDOW
from meshswarm.reports.explain.slots import is_down
from meshswarm.store.lookups.backups import restores_under_way
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.vitals import (
    follows_tag,
    new_digest,
    observation_of,
    retry_at_ms,
    was_tried,
)
from meshswarm.store.view import View

DAY_MS, MORNING_MS = 86_400_000, 6 * 3_600_000
"""The length of a day of checks, and the time at which it begins, in UTC."""


def is_in_window(view: View, service: Service, now_ms: int) -> bool:
    """Return whether the cluster may begin to release a new image of the service in this minute."""
    labels, stack = service.spec.labels, service.spec.stack
    if labels.get(UPDATE) != "auto" or stack not in view.stacks or stack in view.git_stacks:
        return False
    window, zone = labels.get(WINDOW, ""), labels.get(TIMEZONE, "UTC")
    try:
        cron.check(window, zone)
    except cron.BadSchedule:  # only labels that were set by hand can be wrong
        return False
    return next(cron.fires_after(window, zone, now_ms - 60_000), math.inf) <= now_ms


def due_checks(view: View, now_ms: int) -> list[Service]:
    """Return the services whose tags are resolved now. Doing all together gives one message."""
    today_ms = now_ms - (now_ms - MORNING_MS) % DAY_MS
    left = [
        service
        for service in view.sorted_services()
        if follows_tag(view, service) and observation_of(view, service).checked_at_ms < today_ms
    ]
    is_due = (
        x.created_at_ms < today_ms - MORNING_MS or is_in_window(view, x, now_ms) for x in left
    )
    daily = left if any(is_due) else []
    return daily or [
        service for service in view.sorted_services() if 0 < retry_at_ms(view, service) <= now_ms
    ]


def due_releases(view: View, stack: str, now_ms: int) -> list[Service]:
    """Return the stack's services whose new images are released now."""
    due = [
        service
        for service in view.services_of(stack)
        if (digest := new_digest(view, service)) and not was_tried(view, service, digest)
        if is_in_window(view, service, now_ms) and not observation_of(view, service).image_problem
    ]
    return due if due and _is_calm(view, stack) else []


def _is_calm(view: View, stack: str) -> bool:
    """Return whether the stack works, so that a failure would be that of the new image."""
    latest = latest_revision(view, stack)
    if latest is not None and latest.outcome is not RevisionOutcome.SUCCEEDED:
        return False
    return not restores_under_way(view) and not any(
        is_down(view, service)
        or is_stopped(service.spec)
        or (service.id in view.rollouts and view.rollouts[service.id].is_under_way)
        for service in view.services_of(stack)
    )

"""Offer the buttons that depend on more of the state than a service's row: jobs and lost data."""

from meshswarm.api.dashboard.buttons import Button
from meshswarm.control.volumes.host_volumes import data_for, is_lost
from meshswarm.model.job import Job
from meshswarm.model.service import Service
from meshswarm.store.lookups.volumes import owner_of, places_of
from meshswarm.store.view import View


def job_buttons(view: View, service: Service) -> list[Button]:
    """Return the buttons for the job of which this service is a run."""
    run = view.runs.get(service.id)
    job = view.jobs.get(run.job_id) if run is not None and run.job_id is not None else None
    if run is None or job is None:
        return []
    labels = {} if run.phase.is_over else {"job-cancel": "Cancel the job"}
    if run.phase.is_over and job.spec.is_manual:
        labels["job-run"] = "Run again"
    return _with_schedule(job, labels)


def idle_job_buttons(job: Job) -> list[Button]:
    """Return the buttons for a job that has no run to show."""
    return _with_schedule(job, {"job-run": "Run now"} if job.spec.is_manual else {})


def _with_schedule(job: Job, labels: dict[str, str]) -> list[Button]:
    """Return the buttons with these verbs and labels, then the one for the job's schedule."""
    if job.is_paused:
        labels["job-resume"] = "Resume its schedule"
    elif job.spec.schedule:
        labels["job-pause"] = "Pause its schedule"
    fields, stack = {"job": job.spec.name}, job.spec.stack
    return [
        Button(verb=verb, label=text, fields=fields, stack=stack) for verb, text in labels.items()
    ]


def forget_button(view: View, service: Service, slot: int) -> Button | None:
    """Return the button that gives up the slot's volumes on a lost host; None if it has none."""
    held = view.held_volumes.get(f"{owner_of(view, service)}.{slot}")
    waits_for = data_for(service.spec, service.spec.task, str(slot))
    places = places_of(held) if held is not None else {}
    lost = {name: on for name, on in places.items() if waits_for.get(name) and is_lost(view, on)}
    if not lost:
        return None
    node_id = min(lost.values())
    node = view.nodes.get(node_id)
    volumes = " ".join(sorted(name for name, on in lost.items() if on == node_id))
    return Button(
        verb="volume-forget",
        label="Start without its data",
        fields={"volumes": volumes, "node": node.name if node else node_id},
        stack=service.spec.stack,
    )

"""Look up what the leader has observed of services, and the last words of failed tasks."""

from meshswarm.entry.services import has_option
from meshswarm.ids import ServiceId
from meshswarm.model.image import short
from meshswarm.model.kept_logs import MAX_OF_CLUSTER, MAX_OF_SERVICE, LastWords, failure_order
from meshswarm.model.registry import is_tag
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.model.vitals import UPDATE, Observation
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View

# --- observations of services ---------------------------------------------------------------------


def observation_of(view: View, service: Service) -> Observation:
    """Return the service's observation, which is empty if there is none."""
    return view.observations.get(service.id) or Observation(service_id=service.id)


def awaits_answers(view: View, service: Service) -> bool:
    """Return whether the rollout's next step waits to see how the new tasks answer requests.

    Sticky clients stay with the old tasks while these run, so then only the rollout's end waits.
    """
    rollout = view.rollouts.get(service.id)
    is_open = rollout is not None and rollout.awaits_answers and rollout.is_under_way
    return is_open and not has_option(service.spec, "sticky")


def about_failures(view: View, service: Service) -> str:
    """Return the sentence for a service that fails most requests; "" for any other."""
    if not observation_of(view, service).failing_since_ms:
        return ""
    return f"{service.spec.name} fails many requests: they get a 5xx answer, or none"


def follows_tag(view: View, service: Service) -> bool:
    """Return whether the daily check for new images includes the service."""
    spec, task = service.spec, service.spec.task
    is_pulled = bool(task.image_digest) and task.image_digest not in view.images
    is_wanted = not (spec.mode.is_job or is_stopped(spec) or spec.labels.get(UPDATE) == "off")
    return is_pulled and is_wanted and task.pull_policy == "missing" and is_tag(task.image or "")


def new_digest(view: View, service: Service) -> str:
    """Return the digest to which the service's tag has moved; "" if none is known."""
    newest = _last_check(view, service).newest_digest
    return newest if newest != service.spec.task.image_digest else ""


def image_problem(view: View, service: Service) -> str:
    """Return why the last check or automatic release of the running image has failed; else ""."""
    problem = _last_check(view, service).image_problem
    return problem if problem and follows_tag(view, service) else ""


def retry_at_ms(view: View, service: Service) -> int:
    """Return when a failed check of the running image is repeated; 0 if none is."""
    return _last_check(view, service).retry_at_ms if follows_tag(view, service) else 0


def holds_up_updates(view: View, service: Service) -> bool:
    """Return whether the service has `update: auto`, and a failure keeps it from new images."""
    return service.spec.labels.get(UPDATE) == "auto" and bool(image_problem(view, service))


def _last_check(view: View, service: Service) -> Observation:
    """Return the observation if its check still concerns the service; else an empty one."""
    row, spec = observation_of(view, service), service.spec
    is_valid = row.checked_digest == spec.task.image_digest and spec.labels.get(UPDATE) != "off"
    return row if is_valid else Observation(service_id=service.id)


def was_tried(view: View, service: Service, digest: str) -> bool:
    """Return whether the service has had this digest before."""
    kept = (
        revision.task.image_digest for revision in view.revisions.get(service.id, Map()).values()
    )
    return digest in (*kept, *observation_of(view, service).tried_digests)


def about_image(view: View, service: Service) -> str:
    """Return the sentence about a new image of the service, or a failed check; else ""."""
    spec, problem = service.spec, image_problem(view, service)
    if not (digest := new_digest(view, service)):
        return problem and f"the check for a new image of {spec.name} has failed: {problem}"
    if was_tried(view, service, digest):
        then = "the service has had it before, so the cluster does not try it again"
    elif spec.stack in view.git_stacks:
        then = "commit its digest to release it"
    elif spec.labels.get(UPDATE) == "auto" and spec.stack:
        then = problem or "it is released in the next window in which the stack is well"
    else:
        then = f"`meshswarm service update {spec.name} --pull` releases it"
    shown = digest if spec.stack in view.git_stacks else short(digest)
    return f"{spec.task.image} of {spec.name} has a new image ({shown}); {then}"


# --- last words of failed tasks -------------------------------------------------------------------


def words_of(view: View, service_id: ServiceId) -> list[LastWords]:
    """Return the last words of a service's tasks, oldest first."""
    rows = (row for row in view.last_words.values() if row.task.service_id == service_id)
    return sorted(rows, key=lambda row: failure_order(row.task))


def forgotten_tasks(view: View, service_id: ServiceId) -> list[Task]:
    """Return the service's tasks of which only the last words are left, oldest first."""
    return [row.task for row in words_of(view, service_id) if row.task.id not in view.tasks]


def next_to_go(view: View, service_id: ServiceId) -> Task | None:
    """Return the task whose words must go before this service adds any; None if none must."""
    own = words_of(view, service_id)
    if len(own) >= MAX_OF_SERVICE:
        return own[0].task
    if len(view.last_words) >= MAX_OF_CLUSTER:
        return min((row.task for row in view.last_words.values()), key=failure_order)
    return None

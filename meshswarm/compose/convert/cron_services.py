"""Turn the services that have the labels of swarm-cronjob into jobs."""

from attrs import evolve

from meshswarm.compose.attributes.located_value import Section
from meshswarm.errors import Invalid
from meshswarm.model.cron_labels import checked_cron_job, is_cron_job
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec


def with_cron_jobs(stack: StackSpec, root: Section) -> StackSpec:
    """Return the stack with a job in place of each such service."""
    scheduled = {spec.name for spec in stack.services if is_cron_job(spec)}
    services, jobs = [], list(stack.jobs)
    for written in stack.services:
        section = root.get("services")[written.name.removeprefix(f"{stack.name}_")]
        spec = _without_waits(written, scheduled, section)
        if spec.name not in scheduled:
            services.append(spec)
            continue
        holder: Section = section.get("deploy") or section
        try:
            jobs.append(checked_cron_job(spec))
        except Invalid as error:
            holder.at("labels").cannot_run(error.message)
    return evolve(stack, services=tuple(services), jobs=tuple(jobs))


def _without_waits(spec: ServiceSpec, scheduled: set[str], section: Section) -> ServiceSpec:
    """Return the service without its dependencies on scheduled ones, which Swarm ignores too."""
    owners = (spec.task.network_service, spec.task.pid_service, spec.task.ipc_service)
    for other in sorted(scheduled.intersection(one.service for one in spec.depends_on)):
        which = f"{other}, which its labels run on a schedule"
        if other in owners:
            section.cursor.cannot_run(f"cannot share a namespace with {which}")
        else:
            section.cursor.warn(f"does not wait for {which}")
    waits = tuple(one for one in spec.depends_on if one.service not in scheduled)
    return evolve(spec, depends_on=waits)

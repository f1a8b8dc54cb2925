"""Turn the services that have the labels of swarm-cronjob into jobs."""

from attrs import evolve

from meshswarm.compose.attributes.located_value import Section
from meshswarm.errors import Invalid
from meshswarm.model.cron_labels import checked_cron_job, is_cron_job
from meshswarm.model.stack import StackSpec


def with_cron_jobs(stack: StackSpec, root: Section) -> StackSpec:
    """Return the stack with a job in place of each such service."""
    scheduled = {spec.name for spec in stack.services if is_cron_job(spec)}
    jobs = list(stack.jobs)
    for spec in stack.services:
        section = root.get("services")[spec.name.removeprefix(f"{stack.name}_")]
        if spec.name in scheduled:
            holder: Section = section.get("deploy") or section
            try:
                jobs.append(checked_cron_job(spec))
            except Invalid as error:
                holder.at("labels").cannot_run(error.message)
        for other in spec.depends_on:
            if other.service in scheduled:
                section.cursor.cannot_run(
                    f"cannot depend on {other.service}, which its labels run on a schedule"
                )
    services = tuple(spec for spec in stack.services if spec.name not in scheduled)
    return evolve(stack, services=services, jobs=tuple(jobs))

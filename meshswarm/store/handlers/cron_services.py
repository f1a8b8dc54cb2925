"""Keep a job beside each service that Docker's clients post with the labels of swarm-cronjob.

The service stays, so that those clients can inspect, update and remove it. The job has its name.
"""

from meshswarm.model.cron_labels import cron_job_of, is_cron_job
from meshswarm.model.job import Job
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.store.handlers import jobs
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import View


def job_beside(view: View, service: Service | None) -> Job | None:
    """Return the job that runs this service on its schedule; None for other services."""
    if service is None or service.id not in view.posted_services or not is_cron_job(service.spec):
        return None
    job = view.job_named(service.spec.name)
    return job if job is not None and job.spec.stack == service.spec.stack else None


def follow(transaction: Transaction, before: Service | None, spec: ServiceSpec | None) -> None:
    """Create, change or delete the job of a service that gets this spec, or is removed."""
    if spec is not None and is_cron_job(spec):
        jobs.put_job(transaction, spec.stack, cron_job_of(spec))
    elif (job := job_beside(transaction.view, before)) is not None:
        jobs.drop_job(transaction, job)

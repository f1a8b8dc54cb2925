"""The meanings of the JSON keys of `service autoscale`."""

from meshswarm.cli.autoscale import status
from meshswarm.model.autoscale import StepReason
from tools.references.source import keys_of

SECTIONS = (
    (
        "Autoscaling",
        "`service autoscale`",
        keys_of(status.document),
        {
            "replicas": "Number of replicas that the service should have now",
            "wanted": "Number of replicas that fits the load; null before the leader's first look",
            "min": "The minimum at this time of the schedule",
            "max": "The maximum at this time of the schedule",
            "waits": "Why the service does not get what the load asks for",
            "targets": "Its [targets](#target-of-autoscaling)",
            "steps": "Its latest [steps](#step-of-autoscaling), the oldest first",
            "setting": "The setting as the cluster stores it",
        },
    ),
    (
        "Target of autoscaling",
        "`service autoscale`",
        keys_of(status.need_row),
        {
            "metric": "The key under `target` in the Compose file",
            "measured": "The measure for one replica: percent, milliseconds or an amount",
            "target": "The target, in the same unit",
            "needs": "Number of replicas that would meet the target",
            "missing": "Why the measure is missing or incomplete",
        },
    ),
    (
        "Step of autoscaling",
        "`service autoscale`",
        keys_of(status.step_row),
        {
            "at": "When it was taken",
            "before": "Number of replicas before it",
            "after": "Number of replicas after it",
            "reason": ", ".join(f"`{reason.value}`" for reason in StepReason),
        },
    ),
)

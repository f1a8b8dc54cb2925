"""Decide when a task's image is pulled, by Compose's `pull_policy`. Pure functions."""

from meshswarm.agent.runtimes.docker.engine.descriptions import image_for, instant_ms
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason

ALWAYS = "always"

_DAY_S = 24 * 3_600.0
_MAX_AGE_S = {ALWAYS: 0.0, "daily": _DAY_S, "weekly": 7 * _DAY_S}


def max_age_s(policy: str) -> float | None:
    """Return how old the last pull may be, in seconds; None if only a missing image is pulled."""
    if policy.startswith("every_"):
        return float(policy.removeprefix("every_").removesuffix("s"))
    return _MAX_AGE_S.get(policy)


def tagged_s(image: dict[str, object]) -> float:
    """Return when an inspected image got its name on this node, as Unix time; 0 if unknown."""
    metadata = image.get("Metadata")
    text = metadata.get("LastTagTime") if isinstance(metadata, dict) else None
    return (instant_ms(str(text)) or 0) / 1_000


def refusal_of(spec: TaskSpec) -> RuntimeFailure | None:
    """Return why a missing image must not be pulled; None if it may be."""
    image = image_for(str(spec.image), spec.platform)
    if spec.pull_policy == "never":
        why = "its `pull_policy` is never: run `docker pull` or `docker load` on the node"
    elif spec.pull_policy == "build":
        why = "the Compose file only builds it: run `meshswarm up -d --build`"
    else:
        return None
    return RuntimeFailure(Reason.IMAGE_NOT_FOUND, f"image {image} is not on this node, and {why}")

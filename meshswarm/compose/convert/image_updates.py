"""Read `x-meshswarm.image`, and write it as labels of the service."""

from attrs import evolve

from meshswarm.compose.attributes.located_value import Section
from meshswarm.compose.attributes.notation import Rows, yes
from meshswarm.compose.attributes.value_types import section, text, written
from meshswarm.compose.diagnostics import Unfit
from meshswarm.formats import cron
from meshswarm.model.backup import REHEARSE
from meshswarm.model.registry import is_tag
from meshswarm.model.service import ServiceSpec
from meshswarm.model.vitals import TIMEZONE, UPDATE, WINDOW


def _update(word: str) -> str:
    if word not in ("notify", "auto", "off"):
        raise Unfit(f"must be notify, auto or off, not `{word:.40}`")
    return word


ATTRIBUTES: Rows = (
    yes("image", section, "What happens when the image's tag gets a new digest"),
    yes(
        "image.update",
        written(_update),
        "notify (default): send a message; auto: also release it; off: do not ask the registry",
    ),
    yes("image.window", text, "The minutes in which a release may begin, as a cron expression"),
    yes("image.timezone", text, "The time zone of `window` (UTC)"),
)


def with_rehearsed_updates(spec: ServiceSpec, *, rehearses: bool) -> ServiceSpec:
    """Return the service with the label by which `update: auto` knows the file's `rehearse`."""
    is_auto, word = spec.labels.get(UPDATE) == "auto", "true" if rehearses else "false"
    return evolve(spec, labels={**spec.labels, REHEARSE: word}) if is_auto else spec


def with_image_updates(spec: ServiceSpec, own: Section | None) -> ServiceSpec:
    """Return the service with the labels for its `x-meshswarm.image`, if any."""
    given: Section | None = own.get("image") if own else None
    if given is None:
        return spec
    is_auto, task = given.get("update") == "auto", spec.task
    if is_auto and "window" not in given.places:
        given.cursor.fault('needs a `window` such as "* 3-4 * * *" for `update: auto`')
    if "window" in given.places and "update" not in given.places:
        given.cursor.fault("has a `window`, which only `update: auto` uses")
    if is_auto and (
        spec.mode.is_job or task.pull_policy != "missing" or not is_tag(task.image or "")
    ):
        given.cursor.fault(
            "is for services that run a tag of a registry, with the usual `pull_policy`"
        )
    try:
        cron.check(given.get("window", "* * * * *"), given.get("timezone", "UTC"))
    except cron.BadSchedule as error:
        given.cursor.fault(str(error))
    labels = {key: given.get(key.rpartition(".")[2]) for key in (UPDATE, WINDOW, TIMEZONE)}
    return evolve(
        spec, labels={**spec.labels, **{k: label for k, label in labels.items() if label}}
    )

"""The attributes under `build`."""

from meshswarm.compose.attributes import container, value_types
from meshswarm.compose.attributes.notation import Rows, under, yes
from meshswarm.compose.attributes.stored_objects import USE
from meshswarm.compose.attributes.value_types import flag, list_of, text
from meshswarm.compose.convert import files, image_builds

BUILD: Rows = (
    yes("context", text, "The folder or repository with the sources"),
    yes("dockerfile", text, "The file with the steps (Dockerfile)"),
    yes("dockerfile_inline", text, "The steps themselves"),
    yes("target", text, "The stage to build"),
    yes("args", value_types.environment, "Variables of the build"),
    yes("labels", value_types.labels, "Labels of the image"),
    yes("tags", list_of(text), "Further names of the image"),
    yes("platforms", list_of(text), "The possible platforms; that of the nodes is built"),
    yes("additional_contexts", image_builds.contexts, "Further sources by name; needs buildx"),
    yes("cache_from", list_of(text), "Where cached steps are read"),
    yes("cache_to", list_of(text), "Where cached steps are stored; needs buildx"),
    yes("no_cache", flag, "true: do not use cached steps"),
    yes("no_cache_filter", container.one_or_more, "Stages built anew; needs buildx"),
    yes("pull", flag, "true: pull the base images again"),
    yes("network", text, "The network of the build"),
    yes("extra_hosts", container.hosts, "Further host names with their addresses"),
    yes("shm_size", container.size, "Size of /dev/shm"),
    yes("ulimits", container.ulimits, "The limits of processes"),
    *under("ulimits.*", *container.ULIMIT),
    yes("secrets", files.uses, "The secrets that the steps may read; needs buildx"),
    *under("secrets.*", *USE),
    yes("ssh", image_builds.ssh, "The SSH agents or keys that the steps may use; needs buildx"),
    yes("entitlements", list_of(text), "Further rights of the build; needs buildx"),
    yes("privileged", flag, "true: steps may ask for the powers of root on the host; needs buildx"),
    yes("isolation", text, "Isolation technology; only `default` exists on Linux"),
    yes("provenance", image_builds.flag_or_text, "The attestation of the build; needs buildx"),
    yes("sbom", image_builds.flag_or_text, "The list of packages in the image; needs buildx"),
)

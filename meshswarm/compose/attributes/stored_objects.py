"""The attributes of what outlives tasks: volumes, networks, configs, secrets and built images."""

from meshswarm.compose.attributes import container, value_types
from meshswarm.compose.attributes.notation import Rows, ignored, refused, under, yes
from meshswarm.compose.attributes.value_types import flag, list_of, text, written
from meshswarm.compose.convert import build_specs, files, networks
from meshswarm.model.volume_backup import MAX_KEPT_BACKUPS

VOLUME: Rows = (
    yes("name", text, "The name in the engine; default: STACK_VOLUME", empty_is_unset=True),
    yes(
        "external",
        value_types.flag,
        "true: the volume exists already, and is neither created nor changed",
    ),
    yes("driver", text, "The driver; default: local", empty_is_unset=True),
    yes("driver_opts", value_types.options, "The options of the driver"),
    yes("labels", value_types.labels, "Labels, set at creation"),
    yes("x-meshswarm", value_types.section, "Settings that Compose does not have"),
    yes(
        "x-meshswarm.backup",
        value_types.section,
        "A dump for backups, and the job STACK_VOLUME-backup",
    ),
    *under(
        "x-meshswarm.backup",
        yes("schedule", text, "A cron expression for the job, which keeps tar files on a node"),
        yes("timezone", text, "The time zone of the schedule: Europe/Paris (UTC)"),
        yes("before", value_types.command_or_line, "A command to run in the container first"),
        yes("restore", value_types.command_or_line, "A command that imports the restored dump"),
        yes(
            "rebuilds",
            value_types.list_of(text),
            "The data that starts empty for `restore`; default: the service's one other volume",
        ),
        yes("service", text, "The service in which `before` runs, if several mount the volume"),
        yes("keep", value_types.whole(1, MAX_KEPT_BACKUPS), "The number of kept backups (7)"),
        yes("to", text, "The node that keeps them; default: that of the data", empty_is_unset=True),
        yes("node", text, "The node to read, if several have the volume", empty_is_unset=True),
        yes("timeout", value_types.duration, "The time after which a backup has failed (6h)"),
    ),
)

NETWORK: Rows = (
    yes("name", text, "The name in the engine; default: STACK_NETWORK", empty_is_unset=True),
    yes(
        "external",
        value_types.flag,
        "true: the network is made by another stack, or by hand on each node",
    ),
    yes("internal", value_types.flag, "true: the network has no connection to the outside"),
    yes(
        "driver",
        written(networks.driver),
        "bridge (default) and overlay span hosts; others, such as macvlan, stay within each",
        empty_is_unset=True,
    ),
    yes(
        "driver_opts",
        value_types.options,
        "The options of the driver; `encrypted` demands WireGuard between hosts",
    ),
    yes("labels", value_types.labels, "Labels, set at creation"),
    ignored(
        "attachable",
        "`attachable` has no effect: whoever may use the engine may join",
        value_types.flag,
    ),
    ignored(
        "enable_ipv4",
        "`enable_ipv4` has no effect: all networks have IPv4 addresses",
        value_types.flag,
    ),
    yes("enable_ipv6", value_types.flag, "true: IPv6 addresses as well"),
    yes("ipam", value_types.section, "The address ranges"),
    yes("ipam.driver", text, "The driver that assigns addresses (default)"),
    yes("ipam.options", value_types.options, "The options of that driver"),
    yes("ipam.config", value_types.list_of(value_types.section), "One entry for each range"),
    yes(
        "ipam.config.*.subnet",
        written(networks.subnet),
        "The range: 172.28.0.0/16",
        empty_is_unset=True,
    ),
    yes(
        "ipam.config.*.ip_range",
        written(networks.subnet),
        "The part of the range that containers get",
        empty_is_unset=True,
    ),
    yes("ipam.config.*.gateway", written(networks.endpoint_address), "The address of the host"),
    yes(
        "ipam.config.*.aux_addresses",
        value_types.options,
        "Reserved addresses, by name",
    ),
)

USE: Rows = (
    yes("source", text, "The name in the file"),
    yes("target", text, "The path of the file, or its name for a plain process"),
    yes("uid", files.owner, "The number of the file's user (0)"),
    yes("gid", files.owner, "The number of the file's group (0)"),
    yes("mode", files.mode, "The permission bits (0444, or 0400 for a plain process)"),
)

DEFINITION: Rows = (
    yes("file", value_types.path, "The file with the content, relative to the project directory"),
    yes("environment", text, "The variable with the content"),
    yes(
        "external",
        value_types.flag,
        "true: it exists already, made with `meshswarm config create` or `meshswarm secret create`",
    ),
    yes(
        "name",
        written(files.full_name),
        "The name in the cluster; default: STACK_NAME",
        empty_is_unset=True,
    ),
    yes("labels", value_types.labels, "Labels"),
    yes(
        "template_driver",
        written(files.template_driver),
        "golang: the content is a template, which is filled in for each task",
        empty_is_unset=True,
    ),
)

CONFIG: Rows = (
    *DEFINITION,
    yes("content", text, "The content itself"),
    *refused("driver driver_opts", "the cluster itself keeps it; remove it", is_in_compose=False),
)

SECRET: Rows = (
    *DEFINITION,
    yes("content", files.secret_content, "The content itself; Compose has no such key"),
    yes("x-meshswarm", value_types.section, "Settings that Compose does not have"),
    yes("x-meshswarm.decrypt", value_types.flag, "false: a SOPS `file` is sent as it is (true)"),
    *refused("driver", "the cluster itself keeps it; remove it", shape=text),
    *refused("driver_opts", "the cluster itself keeps it; remove it", shape=value_types.options),
)


# --- the attributes under `build` -----------------------------------------------------------------

BUILD: Rows = (
    yes("context", text, "The folder or repository with the sources"),
    yes("dockerfile", text, "The file with the steps (Dockerfile)"),
    yes("dockerfile_inline", text, "The steps themselves"),
    yes("target", text, "The stage to build"),
    yes("args", value_types.environment, "Variables of the build"),
    yes("labels", value_types.labels, "Labels of the image"),
    yes("tags", list_of(text), "Further names of the image"),
    yes("platforms", list_of(text), "The possible platforms; that of the nodes is built"),
    yes("additional_contexts", build_specs.contexts, "Further sources by name; needs buildx"),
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
    yes("ssh", build_specs.ssh, "The SSH agents or keys that the steps may use; needs buildx"),
    yes("entitlements", list_of(text), "Further rights of the build; needs buildx"),
    yes("privileged", flag, "true: steps may ask for the powers of root on the host; needs buildx"),
    yes("isolation", text, "Isolation technology; only `default` exists on Linux"),
    yes("provenance", build_specs.flag_or_text, "The attestation of the build; needs buildx"),
    yes("sbom", build_specs.flag_or_text, "The list of packages in the image; needs buildx"),
)

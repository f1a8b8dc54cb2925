"""The attribute table: every attribute of Compose, its shape, and whether it is supported.

There is one row for each attribute. The loader uses only this table to read, refuse and explain
attributes, and the reference is this table as text. To support another attribute, change its row.
"""

from meshswarm.compose.attributes import container, inert, parse_text, value_types
from meshswarm.compose.attributes.deployment import (
    DEPLOY,
    HEALTHCHECK,
    MAX_COUNT,
    OWN_ROLLOUT,
    OWN_STACK,
    PORT,
    PROBES,
    UPDATE,
)
from meshswarm.compose.attributes.notation import Rows as _Rows
from meshswarm.compose.attributes.notation import Table
from meshswarm.compose.attributes.notation import ignored as _ignored
from meshswarm.compose.attributes.notation import later as _later
from meshswarm.compose.attributes.notation import refused as _refused
from meshswarm.compose.attributes.notation import under as _under
from meshswarm.compose.attributes.notation import yes as _yes
from meshswarm.compose.attributes.stored_objects import BUILD, CONFIG, NETWORK, SECRET, USE, VOLUME
from meshswarm.compose.attributes.value_types import (
    choice,
    list_of,
    names_of,
    optional_text,
    section,
    text,
    whole,
    written,
)
from meshswarm.compose.convert import (
    autoscale,
    build_specs,
    dependencies,
    files,
    host_labels,
    http,
    image_updates,
    job_triggers,
    mounts,
    networks,
    placements,
    ports,
    standby_keys,
    volume_backups,
)
from meshswarm.compose.diagnostics import NotRunnable
from meshswarm.model.job import Concurrency, MissedFires
from meshswarm.model.service import RuntimeKind
from meshswarm.model.volume import LostNode

MAX_KEPT = 1_000
"""The largest number of completed or failed runs of a job that can be kept."""

_DEAD = "Compose no longer has this attribute; remove it"

_TOP: _Rows = (
    _yes(
        "name",
        text,
        "The name of the stack; `--name` wins, and the name of the directory is the default",
    ),
    _ignored("version", "`version` has no effect any more; remove it"),
    _yes("services", names_of("service"), "The services by name"),
    _yes("services.*", section, "A service"),
    _yes("volumes", names_of("volume"), "Named volumes"),
    _yes("volumes.*", section, "A named volume", nullable=True),
    _yes("networks", names_of("network"), "Networks by name"),
    _yes("networks.*", section, "A network", nullable=True),
    _yes("configs", names_of("config"), "Configuration files that the cluster keeps for services"),
    _yes("configs.*", section, "A config"),
    _yes("secrets", names_of("secret"), "Passwords, keys and other secret files"),
    _yes("secrets.*", section, "A secret"),
    _yes("include", value_types.anything, "Other Compose files, each with its own folder"),
    _yes("jobs", names_of("job"), "Jobs by name: they run to their end, by hand or on a schedule"),
    _yes("jobs.*", section, "A job: the attributes of a service, and its triggers"),
    *_refused("models", "models are not run here; run one as a service"),
    _yes("x-meshswarm", section, "Settings of the stack that Compose does not have"),
    *OWN_STACK,
    standby_keys.OF_STACK,
)

_SERVICE: _Rows = (
    _yes(
        "image", text, "The image to run; required, except for plain processes", empty_is_unset=True
    ),
    _yes("command", value_types.command, "The command, in place of the image's", nullable=True),
    _yes(
        "entrypoint", value_types.command, "The entrypoint, in place of the image's", nullable=True
    ),
    _yes(
        "environment",
        value_types.environment,
        "Variables; a name without a value gets it from the shell or `.env`",
    ),
    _yes("env_file", value_types.environment_files, "Files with variables; `environment` wins"),
    _yes("env_file.*.path", value_types.path, "The file, relative to the project directory"),
    _yes("env_file.*.required", value_types.flag, "false: the file may be missing"),
    _yes("env_file.*.format", value_types.environment_format, "raw: values are not changed"),
    _yes("working_dir", optional_text, "The working directory"),
    _yes("user", optional_text, "USER, UID, USER:GROUP or UID:GID"),
    _yes("labels", value_types.labels, "The labels of each container"),
    _yes("ports", ports.ports, "The ports to publish, by default on every node"),
    _yes(
        "volumes",
        mounts.mounts,
        "The mounts: paths of the host, named volumes and tmpfs",
        not_in_process="a process sees the host's files as they are; use `working_dir`",
    ),
    _yes(
        "platform",
        written(placements.platform),
        "The OS/ARCH of the image and of the nodes",
        empty_is_unset=True,
    ),
    _yes("healthcheck", section, "A command that checks whether the task is healthy"),
    _yes(
        "stop_signal",
        written(parse_text.signal),
        "The signal that stops the task",
        empty_is_unset=True,
    ),
    _yes("stop_grace_period", value_types.duration, "The time between that signal and SIGKILL"),
    _yes(
        "depends_on",
        dependencies.waits,
        "The services that must meet a condition before the first tasks start",
    ),
    _yes(
        "depends_on.*.condition",
        choice(dependencies.CONDITIONS),
        "service_started, service_healthy or service_completed_successfully",
    ),
    _yes(
        "depends_on.*.restart",
        value_types.flag,
        "true: an update of the other service restarts this one (false)",
    ),
    _yes(
        "depends_on.*.required",
        value_types.flag,
        "false: continue if the other service is missing or fails",
    ),
    _yes(
        "deploy", section, "The number of tasks, their placement and their resources", nullable=True
    ),
    _yes("x-meshswarm", section, "Settings that Compose does not have"),
    _yes(
        "x-meshswarm.runtime",
        choice({kind.value: kind for kind in RuntimeKind}),
        "docker, or process: a plain process on the node, without an image",
    ),
    _yes(
        "x-meshswarm.port_variables",
        ports.variables,
        "PORT: 8080 makes a plain process listen on a free port, given in $PORT, in place of 8080",
    ),
    _yes(
        "x-meshswarm.priority",
        whole(-placements.MAX_PRIORITY, placements.MAX_PRIORITY),
        "The priority: tasks of services with a lower one are preempted on full nodes (0)",
    ),
    _yes(
        "x-meshswarm.max_unavailable",
        written(parse_text.most_missing, number=True),
        "How many tasks may be missing while the cluster moves tasks: 2 or 25%; default: all",
    ),
    _yes(
        "x-meshswarm.on_config_change",
        section,
        "New content of configs and secrets is written to running tasks, without a rollout",
    ),
    _yes(
        "x-meshswarm.on_config_change.signal",
        written(files.signal),
        "The signal that each task then gets: SIGHUP, or none",
    ),
    _yes(
        "x-meshswarm.max_concurrent",
        whole(1, MAX_COUNT),
        "How many tasks of a replicated job run at the same time; default: `deploy.replicas`",
    ),
    _yes(
        "x-meshswarm.active_deadline",
        value_types.duration,
        "The time that a job may take before it has failed; default: no limit",
    ),
    _yes("x-meshswarm.probes", section, "Health checks by the agent, in addition to `healthcheck`"),
    _yes(
        "x-meshswarm.lost_after",
        value_types.duration,
        "The time that a node may be silent before the task is replaced; at least the cluster's "
        "`down_ms`",
    ),
    _yes(
        "x-meshswarm.stop_after",
        value_types.duration,
        "The time after which an agent without a manager stops the task, so that at most one "
        "task runs",
    ),
    _yes("x-meshswarm.volumes", section, "How volumes and paths bind tasks to their nodes"),
    _yes(
        "x-meshswarm.volumes.on_lost_node",
        choice({reaction.value: reaction for reaction in LostNode}),
        "wait (default): wait for the node; empty: start elsewhere with empty volumes",
    ),
    *_under(
        "x-meshswarm", *standby_keys.ATTRIBUTES, *host_labels.ATTRIBUTES, *volume_backups.ATTRIBUTES
    ),
    _yes("x-meshswarm.placement", section, "How a node is chosen from those that fit"),
    *_under(
        "x-meshswarm.placement",
        _yes(
            "strategy",
            choice(placements.STRATEGIES),
            "spread (default), binpack (the fullest node) or balanced (the least used node)",
        ),
        _yes(
            "max_skew",
            whole(1, MAX_COUNT),
            "The largest difference in tasks between two values of the first spread preference",
        ),
        _yes("together", value_types.flag, "false: tasks may run apart, with a volume per node"),
        _yes("affinity", placements.rules, "The services on whose nodes the tasks run"),
        _yes("affinity.*.service", text, "The name in this file, or the full name"),
        _yes("affinity.*.required", value_types.flag, "false: only if possible (true)"),
        _yes("anti_affinity", placements.rules, "The services whose nodes the tasks avoid"),
        _yes("anti_affinity.*.service", text, "The name in this file, or the full name"),
        _yes("anti_affinity.*.required", value_types.flag, "false: only if possible (true)"),
    ),
    _yes(
        "x-meshswarm.update_config", section, "Settings that `deploy.update_config` does not have"
    ),
    _yes(
        "x-meshswarm.rollback_config",
        section,
        "Settings that `deploy.rollback_config` does not have",
    ),
    _yes(
        "networks",
        networks.uses,
        "Networks in which tasks find each other by name (default)",
        not_in_process="a process has the host's network",
    ),
    _yes("networks.*", section, "The settings of the service in that network", nullable=True),
    _yes("networks.*.aliases", list_of(text), "Further names of the service in that network"),
    _yes(
        "networks.*.ipv4_address",
        written(networks.endpoint_address),
        "The IPv4 address in that network; for one replica only",
    ),
    _yes(
        "networks.*.ipv6_address",
        written(networks.endpoint_address),
        "The IPv6 address in that network; for one replica only",
    ),
    _yes("networks.*.mac_address", text, "The hardware address in that network"),
    _yes("networks.*.link_local_ips", list_of(text), "Further link-local addresses"),
    _yes(
        "networks.*.driver_opts",
        value_types.options,
        "The options of the driver for this container",
    ),
    _ignored(
        "networks.*.priority",
        "`priority` has no effect: networks are joined as written",
        inert.whole_number,
    ),
    _ignored(
        "networks.*.gw_priority",
        "`gw_priority` has no effect before engine 28",
        inert.whole_number,
    ),
    _ignored("networks.*.interface_name", "`interface_name` has no effect before engine 28", text),
    *_later("networks.*.use_service_name_alias", "give the service another name", value_types.flag),
    _yes(
        "network_mode",
        written(networks.mode),
        "host: the host's own network; none: no network; service:NAME: the network of that "
        "service's task with the same number, on the same node",
        not_in_process="a process has the host's network",
        empty_is_unset=True,
    ),
    _yes("links", networks.links, "The services to wait for, with further names for them"),
    _yes("expose", networks.exposed, "Ports for other containers, which reach all ports anyway"),
    _yes(
        "external_links",
        networks.external,
        "Only an empty list; join the network of the other service (`external: true`)",
    ),
    _yes("configs", files.uses, "The configs that tasks have as files"),
    _yes("secrets", files.uses, "The secrets that tasks have as files"),
    _yes(
        "restart",
        written(parse_text.restart),
        "no, on-failure[:N], always or unless-stopped; default: on-failure, or no for a migration",
        empty_is_unset=True,
    ),
    _yes("scale", whole(0, MAX_COUNT), "Same as `deploy.replicas`"),
    _yes("cpus", written(parse_text.cpus, number=True), "Same as `deploy.resources.limits.cpus`"),
    _yes(
        "mem_limit",
        written(parse_text.memory, number=True),
        "Same as `deploy.resources.limits.memory`",
    ),
    _yes(
        "mem_reservation",
        written(parse_text.memory, number=True),
        "Same as `deploy.resources.reservations.memory`",
    ),
    _yes(
        "pids_limit",
        whole(-1, MAX_COUNT, fraction=NotRunnable),
        "Same as `deploy.resources.limits.pids`",
    ),
    *container.OPTIONS,
    *container.DETAILS,
    _yes("label_file", value_types.label_files, "Files with labels; `labels` wins"),
    _yes(
        "pull_policy", written(parse_text.pull_policy), "always, missing, never, daily or every_12h"
    ),
    _yes(
        "pull_refresh_after",
        written(parse_text.age),
        "The age at which `pull_policy: refresh` pulls the image again: 12h, 3d",
    ),
    _yes("build", build_specs.build, "How `meshswarm up` builds the image"),
    *_under("build", *BUILD),
    _yes(
        "container_name",
        networks.container_name,
        "A further name under which other containers reach the service",
    ),
    _yes(
        "extends",
        value_types.anything,
        "Another service whose settings this one starts with",
    ),
    _yes(
        "profiles",
        list_of(text),
        "The profiles: the service is deployed only if one of them is chosen with `--profile`",
    ),
    *_later("umask", "write `command: sh -c 'umask 027; exec app'`", value_types.anything),
    *_refused("credential_spec", "it is for Windows", shape=inert.credential_spec),
    _ignored(
        "develop",
        "`develop` has no effect: it is for `docker compose watch`",
        inert.develop,
        nullable=True,
    ),
    _ignored("attach", "`attach` has no effect: it is for `docker compose up`", value_types.flag),
    _yes(
        "volumes_from",
        mounts.shares,
        "Services whose `volumes` this one has too: app, or app:ro to read them only",
        not_in_process="a process sees the host's files as they are; use `working_dir`",
    ),
    *_refused("volume_driver", "name the volume under `volumes`", is_in_compose=False),
    *_refused("provider", "providers are not run here; name an `image`", shape=inert.provider),
    *_refused("models", "models are not run here; run one as a service", shape=inert.names),
    _yes("use_api_socket", container.api_socket, "Only false; mount the engine's socket instead"),
    *_refused("log_driver log_opt net", _DEAD, is_in_compose=False),
)

_MOUNT: _Rows = (
    _yes(
        "type",
        choice(mounts.KINDS, later=("npipe", "cluster")),
        "bind (a path of the host), volume, tmpfs, or image (needs Docker 28)",
    ),
    _yes("source", text, "The path on the host, or the name of a volume or image"),
    _yes("target", written(mounts.target), "The path in the container"),
    _yes("read_only", value_types.flag, "true: read-only"),
    _yes("bind", section, "The options of a bind mount"),
    _yes(
        "bind.propagation",
        written(mounts.propagation),
        "How mounts below it are shared with the host",
        empty_is_unset=True,
    ),
    _yes(
        "bind.create_host_path",
        value_types.flag,
        "true (default): create the directory if it is missing",
    ),
    _yes("bind.selinux", written(mounts.selinux), "z (shared) or Z (private)"),
    _yes("volume", section, "The options of a volume"),
    _yes(
        "volume.nocopy", value_types.flag, "true: do not fill a new volume with the image's content"
    ),
    _yes("tmpfs", section, "The options of a tmpfs"),
    _yes(
        "tmpfs.size",
        written(parse_text.size, number=True),
        "The size: 64m; default: that of the engine",
    ),
    _yes("tmpfs.mode", mounts.file_mode, "The permission bits of its root: 0770"),
    _ignored("consistency", "`consistency` has no effect on Linux", text),
    _yes("bind.recursive", written(mounts.recursive), "enabled, disabled, writable or readonly"),
    _yes("volume.subpath", text, "A folder of the volume"),
    _yes("volume.labels", value_types.labels, "The labels of the volume, set at creation"),
    _yes("image", section, "The options of an image, which a node pulls by its tag if it lacks it"),
    _yes("image.subpath", text, "A folder of the image"),
)

_LONG_LIVED = "attach container_name deploy develop extends external_links links post_start"
_LONG_LIVED += " pre_start pre_stop provider restart scale"
_NO_ROLLOUT = ("x-meshswarm.update_config", "x-meshswarm.rollback_config")

_JOB: _Rows = (
    *(
        row
        for row in _SERVICE
        if row.path.partition(".")[0] not in _LONG_LIVED.split() and row.path not in _NO_ROLLOUT
    ),
    *_refused(
        _LONG_LIVED.replace(" deploy", ""),
        "it is for services, which run until they are stopped; remove it",
        is_in_compose=False,
    ),
    *_refused(
        "deploy",
        "Compose has no `deploy` for jobs; write it under `x-meshswarm`",
        is_in_compose=False,
    ),
    _yes("triggers", section, "What starts the job"),
    _yes("triggers.manual", value_types.flag, "false: `meshswarm job run` may not start the job"),
    _yes("triggers.schedule", job_triggers.schedules, "The schedule; one entry"),
    *_under(
        "triggers.schedule.*",
        _yes("cron", text, "Minute, hour, day of the month, month, day of the week"),
        _yes("timezone", text, "The time zone by its IANA name: Europe/Paris (UTC)"),
        _yes(
            "concurrency",
            choice({c.value: c for c in (Concurrency.FORBID, Concurrency.QUEUE)}),
            "If another run is in progress: forbid (default) skips the new one, and queue lets "
            "it wait",
        ),
        _yes(
            "missed_fires",
            choice({fires.value: fires for fires in MissedFires}),
            "one (default): one run makes up for all missed ones; skip: none does",
        ),
    ),
    _yes(
        "x-meshswarm.deploy",
        section,
        "The number of tasks of each run, their placement and their resources",
    ),
    _yes(
        "x-meshswarm.concurrency",
        choice({c.value: c for c in (Concurrency.ALLOW, Concurrency.REPLACE)}),
        "More than `triggers.schedule` offers: allow runs both, replace stops the present run",
    ),
    _yes(
        "x-meshswarm.starting_deadline",
        value_types.duration,
        "The delay after which a scheduled run is skipped",
    ),
    _yes("x-meshswarm.history", section, "How many ended runs are kept"),
    _yes("x-meshswarm.history.complete", whole(0, MAX_KEPT), "The number of completed runs (3)"),
    _yes("x-meshswarm.history.failed", whole(0, MAX_KEPT), "The number of failed runs (3)"),
)

TABLE: Table = {
    row.path: row
    for row in (
        *_TOP,
        *_under("services.*", *_SERVICE),
        *_under("services.*.ports.*", *PORT),
        *_under("services.*.volumes.*", *_MOUNT),
        *_under("services.*.healthcheck", *HEALTHCHECK),
        *_under("services.*.x-meshswarm", *http.ATTRIBUTES, *autoscale.ATTRIBUTES),
        *_under("services.*.x-meshswarm", *image_updates.ATTRIBUTES),
        *_under("services.*.x-meshswarm.probes", *PROBES),
        *_under("services.*.x-meshswarm.update_config", *OWN_ROLLOUT),
        *_under("services.*.x-meshswarm.rollback_config", *OWN_ROLLOUT),
        *_under("services.*.deploy", *DEPLOY, *UPDATE),
        *_under("services.*.configs.*", *USE),
        *_under("services.*.secrets.*", *USE),
        *_under("volumes.*", *VOLUME),
        *_under("networks.*", *NETWORK),
        *_under("configs.*", *CONFIG),
        *_under("secrets.*", *SECRET),
        *_under("jobs.*", *_JOB),
        *_under("jobs.*.ports.*", *PORT),
        *_under("jobs.*.volumes.*", *_MOUNT),
        *_under("jobs.*.healthcheck", *HEALTHCHECK),
        *_under("jobs.*.configs.*", *USE),
        *_under("jobs.*.secrets.*", *USE),
        *_under("jobs.*.x-meshswarm.deploy", *DEPLOY),
    )
}

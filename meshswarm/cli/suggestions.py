"""Help users to find a command: the groups of `--help`, and suggestions for an unknown one."""

from collections.abc import Iterator, Mapping
from typing import Any

# --- suggestions: words of Swarm and Compose, and commands of other groups ------------------------

MAX_TOLD = 4
"""The number of commands with the same name that are suggested."""

OF_OTHERS: Mapping[str, str] = {
    "service create": "meshswarm up -d -f FILE",
    "service step": "meshswarm service resume SERVICE --step",
    "stack deploy": "meshswarm up -d -f FILE",
    "stack up": "meshswarm up -d -f FILE",
    "stack down": "meshswarm stack rm STACK",
    "stack services": "meshswarm service ls --filter stack=STACK",
    "stack config": "meshswarm up -d -f FILE --dry-run --output=yaml",
    "job start": "meshswarm job run JOB",
    "job stop": "meshswarm job cancel JOB",
    "swarm": "meshswarm cluster init --help",
    "info": "meshswarm cluster status",
    "get": "meshswarm ps",
    "describe": "meshswarm service inspect SERVICE",
    "apply": "meshswarm up -d -f FILE",
    "service stop": "meshswarm stop SERVICE",
    "service start": "meshswarm start SERVICE",
    "service history": "meshswarm stack history STACK",
    "kill": "meshswarm stop SERVICE",
    "pause": "meshswarm stop SERVICE",
    "unpause": "meshswarm start SERVICE",
    "attach": "meshswarm logs -f SERVICE",
    "create": "meshswarm up -d -f FILE",
    "create secret": "meshswarm secret create NAME FILE",
    "create configmap": "meshswarm config create NAME FILE",
    "diff": "meshswarm plan FILE",
    "get nodes": "meshswarm node ls",
    "get deployments": "meshswarm service ls",
    "get deploy": "meshswarm service ls",
    "get services": "meshswarm service ls",
    "get svc": "meshswarm service ls",
    "get namespaces": "meshswarm ls",
    "get events": "meshswarm events",
    "get secrets": "meshswarm secret ls",
    "get jobs": "meshswarm job ls",
    "get pvc": "meshswarm volume ls",
    "describe node": "meshswarm node inspect NODE",
    "describe pod": "meshswarm why SERVICE",
    "delete pod": "meshswarm restart SERVICE",
    "delete node": "meshswarm node rm NODE",
    "rollout": "meshswarm why SERVICE",
    "rollout history": "meshswarm stack history STACK",
    "rollout undo": "meshswarm rollback SERVICE",
    "rollout restart": "meshswarm restart SERVICE",
    "rollout pause": "meshswarm service pause SERVICE",
    "rollout resume": "meshswarm service resume SERVICE",
    "set": "meshswarm service update SERVICE --image IMAGE",
    "set env": "meshswarm service update SERVICE --env-add NAME=VALUE",
    "edit": "meshswarm service update SERVICE",
    "patch": "meshswarm service update SERVICE",
    "label": "meshswarm node update NODE --label-add KEY=VALUE",
    "cordon": "meshswarm node pause NODE",
    "uncordon": "meshswarm node activate NODE",
    "cluster-info": "meshswarm status",
    "config get-contexts": "meshswarm context ls",
    "config use-context": "meshswarm context use NAME",
    "swarm join": "meshswarm node join --help",
    "swarm join-token": "meshswarm cluster token create",
    "swarm leave": "meshswarm node leave",
    "system info": "meshswarm status",
    "system events": "meshswarm events",
    "service top": "meshswarm top",
    "volumes": "meshswarm volume ls",
    "images": "meshswarm image ls",
    "push": "meshswarm image push IMAGE",
}
"""Commands of other tools, with the meshswarm command that does the same."""

_ADD_NODE = "`meshswarm node add USER@HOST`, or `meshswarm cluster token create` without SSH"
_AN_IMAGE = "build the image with `docker build`, and send it with `meshswarm image push IMAGE`"
_AFTER_EDITS = "run `meshswarm up -d --build` after each change"
_OF_FILES = "use `docker compose` for this, which needs only the files"
_NEEDLESS = "leave it out, since it would change nothing here"

ADVICE: Mapping[str, str] = {
    "inspect": "meshswarm service inspect SERVICE; meshswarm node inspect NODE",
    "login": "meshswarm registry login HOST",
    "logout": "meshswarm registry logout HOST",
    "network create": "networks are made with the services that use them: `meshswarm up -d`",
    "network inspect": "`meshswarm network ls -o json` has the details of all networks",
    "network rm": "a network is removed after its last service: `meshswarm stack rm NAME`",
    "volume create": "volumes are made with the first task that uses them: `meshswarm up -d`",
    "delete": "meshswarm service rm SERVICE; meshswarm down",
    "rm": "meshswarm service rm SERVICE; meshswarm down",
    "system df": "meshswarm volume ls; meshswarm image ls; meshswarm prune --dry-run",
    "system": "meshswarm prune",
    "commit": _AN_IMAGE,
    "export": "`meshswarm cp SERVICE:PATH FOLDER` copies files out of a task",
    "wait": "`meshswarm run SERVICE` waits for a command, and returns its exit code",
    "watch": _AFTER_EDITS,
    "publish": _OF_FILES,
    "bridge": _OF_FILES,
    "join": _ADD_NODE,
    "cluster join": _ADD_NODE,
}
"""Commands of other tools without an equivalent, with what to do instead."""

OPTIONS: Mapping[str, str] = {
    "-q": "`-o name` prints only names",
    "--quiet": "`-o name` prints only names",
    "--force-recreate": "`meshswarm restart SERVICE` replaces tasks that have not changed",
    "--availability": "use `meshswarm node drain`, `node pause` or `node activate`",
    "--pull": "`up` looks for newer images by itself; for builds, set `build.pull` in the file",
    "--scale": "meshswarm scale SERVICE=N",
    "--replicas": "meshswarm scale SERVICE=N",
    "--pretty": "`-o yaml`, which is what people get without an option",
    "--no-trunc": "nothing is cut off; `-o wide` has more columns",
}
"""Options of Docker's listings, with what to use instead."""

OF_COMPOSE: Mapping[str, Mapping[str, str]] = {
    "": {
        "--dry-run": "`meshswarm up --dry-run` and `meshswarm plan` show what a deploy changes",
        "--index": "name the replica, as in `web.2`",
        "--wait-timeout": "`--timeout` limits how long the command waits",
        "--quiet-pull --quiet-build": "leave it out; progress goes to stderr",
    },
    "compose": {
        "--project-directory": "run the command in that folder, or name its file with -f",
        "--ansi": "meshswarm --color never COMMAND",
        "--progress": "leave it out; progress goes to stderr, as plain lines in a pipe",
        "--all-resources --compatibility --parallel": _NEEDLESS,
    },
    "up": {
        "-t": "`stop_grace_period` in the Compose file sets the time that tasks get to stop",
        "--abort-on-container-exit --abort-on-container-failure --exit-code-from": "`meshswarm run "
        "SERVICE` returns the service's exit code; `meshswarm down` then ends the others",
        "--attach --no-attach --attach-dependencies --timestamps --menu": "run `meshswarm up -d`, "
        "and then `meshswarm logs -f [--timestamps] SERVICE...`",
        "--always-recreate-deps": "name the dependencies too, and add --force-recreate",
        "--no-recreate": "`meshswarm start` starts services as they are; `up -d --no-deps SERVICE` "
        "adds a new one",
        "--no-start": "`meshswarm pull` and `meshswarm build` get the images, and start nothing",
        "-w --watch": _AFTER_EDITS,
    },
    "down": {"--rmi": "`meshswarm prune` removes unused images afterwards"},
    "start": {"--wait": _NEEDLESS},
    "restart": {"--no-deps": "remove `restart: true` from the `depends_on` of the other services"},
    "scale": {"--no-deps": _NEEDLESS},
    "build": {
        "--builder --check -m --memory --print --provenance --sbom --ssh": _AN_IMAGE,
        "--push": "leave it out; the cluster gets each image. For a registry, use `docker push`",
        "--with-dependencies": "name the dependencies too, or name no service",
    },
    "pull": {
        "--ignore-buildable": _NEEDLESS,
        "--ignore-pull-failures": "name the services whose images can be pulled",
        "--include-deps": "name the dependencies too, or name no service",
        "--policy": "`meshswarm up --pull missing` keeps the images that services have",
    },
    "config": {
        "--environment --hash --lock-image-digests --models --networks --no-consistency "
        "--no-env-resolution --no-interpolate --no-normalize --no-path-resolution "
        "--resolve-image-digests --variables": _OF_FILES
    },
    "run": {
        "-d --detach": "make it a job in the file, and use `meshswarm job run JOB --detach`",
        "--cap-add --cap-drop -l --label -v --volume --env-from-file": "set this for the service "
        "in a second Compose file: meshswarm compose -f compose.yaml -f FILE run SERVICE",
        "-p --publish -P --service-ports --use-aliases --name": "a single command has no name and "
        "no ports; for those, add a service to the file, and run `meshswarm up -d SERVICE`",
        "--pull": "run `meshswarm pull SERVICE` first",
        "-q --quiet": "add `> /dev/null` to the command line",
        "--remove-orphans": "meshswarm up -d --remove-orphans",
    },
    "exec": {
        "-d --detach": "meshswarm exec -T SERVICE sh -c 'COMMAND > /dev/null 2>&1 &'",
        "--privileged": "`-u root` runs it as root; `cap_add` in the file gives a service more",
    },
    "cp": {
        "--all": "name one task, such as `web.2`",
        "-a --archive -L --follow-link": "use tar, which keeps owners and follows links with -h: "
        "meshswarm exec -T SERVICE tar -cf - PATH",
    },
    "events": {"--json": "`-o json`", "--until": "`-o json` gives each event's time to filter by"},
    "port": {"--protocol": "add it to the port, as in `53/udp`", "--index": _NEEDLESS},
    "ps": {"--orphans": _NEEDLESS},
    "ls": {"-a --all": _NEEDLESS},
    "stats": {"-a --all": "`meshswarm ps --all` lists the tasks that have ended"},
    "version": {"--short": _NEEDLESS, "-f": "`-o json`"},
}
"""Options of Compose that we lack, with the way to do it. They are listed by their command, or
under "" for all commands."""


def instead_of(
    group: str, name: str, tree: Mapping[str, object], following: str = ""
) -> str | None:
    """Return the commands that the user may have meant by `name` in that group, or None.

    The root group is "". `following` is the next word of the command line.
    """
    typed = f"{group.removeprefix('compose')} {name}".strip()
    for words in (f"{typed} {following}", f"{typed} {following}s", typed):
        if known := OF_OTHERS.get(words) or ADVICE.get(words):
            return known
    alike = [path for path in _paths("meshswarm", tree) if path.rpartition(" ")[2] == name]
    return "; ".join(alike[:MAX_TOLD]) or None


def instead_of_option(message: str, verb: str = "") -> str | None:
    """Return what to use instead of the unknown option that this usage error of `verb` names."""
    begin, _, rest = message.partition("No such option: ")
    name = rest.partition(" ")[0]
    for options in () if begin else (OF_COMPOSE.get(verb, {}), OF_COMPOSE[""]):
        if found := next((way for names, way in options.items() if name in names.split()), None):
            return found
    return OPTIONS.get(name) if not begin else None


def _paths(path: str, tree: Mapping[str, object]) -> Iterator[str]:
    for name, command in tree.items():
        below = getattr(command, "commands", {})
        if below and name != "dev":
            yield from _paths(f"{path} {name}", below)
        elif not below:
            yield f"{path} {name}"


# --- the groups of `meshswarm --help` -------------------------------------------------------------

GROUPS = {
    "Every day": "up down ps logs exec run restart stop start scale rollback ls",
    "Release": "plan git",
    "Look inside": "status why top dashboard",
    "Keep a cluster": "dev cluster node volume backup doctor help",
}
"""The commands of the first screen under each heading, in order."""

OTHER_NAMES = {
    "deploy": "up -d --remove-orphans",
    "stats": "top",
    **{f"{group} ps": "ps" for group in ("service", "stack", "node")},
    **{f"{group} logs": "logs" for group in ("service", "stack")},
    **{f"{group} rollback": "rollback" for group in ("service", "stack")},
    "volume aside": "backup ls",
    "volume backups": "backup ls",
    "volume restore": "backup restore --volume-only",
}
"""The hidden commands, each with the command that the manual teaches in its place."""

OTHER = "Other"


def write_groups(commands: Mapping[str, Any], formatter: Any, *, is_whole: bool = False) -> None:
    """Write the summaries of the first screen, or of all commands, in one column."""
    left = {name: command for name, command in commands.items() if name not in OTHER_NAMES}
    width = max(map(len, left))
    for heading, names in (GROUPS | ({OTHER: " ".join(sorted(left))} if is_whole else {})).items():
        found = [(name, left.pop(name)) for name in names.split() if name in left]
        with formatter.section(heading):
            formatter.write_dl(
                [(name.ljust(width), command.get_short_help_str(1_000)) for name, command in found]
            )
    if is_whole:
        with formatter.section("Other names, which keep working"):
            formatter.write_dl(list(OTHER_NAMES.items()))
    else:
        formatter.write("\n`meshswarm help --all` lists the other commands.\n")

"""Suggest a command for an unknown one: words of Swarm and Compose, and commands of other groups.

Pure.
"""

from collections.abc import Iterator, Mapping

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
    "images": "meshswarm image ls",
    "push": "meshswarm image push IMAGE",
}
"""Commands of other tools, with the meshswarm command that does the same."""

_ADD_NODE = "`meshswarm node add USER@HOST`, or `meshswarm cluster token create` without SSH"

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


def instead_of_option(message: str) -> str | None:
    """Return what to use instead of the unknown option that this usage error names."""
    begin, _, rest = message.partition("No such option: ")
    return OPTIONS.get(rest.partition(" ")[0]) if not begin else None


def _paths(path: str, tree: Mapping[str, object]) -> Iterator[str]:
    for name, command in tree.items():
        below = getattr(command, "commands", {})
        if below and name != "dev":
            yield from _paths(f"{path} {name}", below)
        elif not below:
            yield f"{path} {name}"

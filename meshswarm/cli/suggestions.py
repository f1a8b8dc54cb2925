"""Suggest a command for an unknown one: words of Swarm and Compose, and commands of other groups.

Pure.
"""

from collections.abc import Iterator, Mapping

MAX_TOLD = 4
"""The number of commands with the same name that are suggested."""

OF_OTHERS: Mapping[str, str] = {
    "service create": "meshswarm deploy FILE",
    "service step": "meshswarm service resume SERVICE --step",
    "stack deploy": "meshswarm deploy FILE",
    "stack up": "meshswarm deploy FILE",
    "stack down": "meshswarm stack rm STACK",
    "stack services": "meshswarm service ls --filter stack=STACK",
    "stack config": "meshswarm deploy FILE --dry-run --output=yaml",
    "job start": "meshswarm job run JOB",
    "job stop": "meshswarm job cancel JOB",
    "swarm": "meshswarm cluster init --help",
    "up": "meshswarm deploy FILE",
    "down": "meshswarm stack rm STACK",
    "run": "meshswarm job run JOB",
    "info": "meshswarm cluster status",
    "status": "meshswarm cluster status",
    "stats": "meshswarm top",
    "get": "meshswarm ps",
    "describe": "meshswarm service inspect SERVICE",
    "apply": "meshswarm deploy FILE",
    "stop": "meshswarm service scale SERVICE=0",
    "service stop": "meshswarm service scale SERVICE=0",
    "service top": "meshswarm top",
    "images": "meshswarm image ls",
    "push": "meshswarm image push IMAGE",
}
"""Commands of other tools, with the meshswarm command that does the same."""

_ADD_NODE = "`meshswarm node add USER@HOST`, or `meshswarm cluster token create` without SSH"

ADVICE: Mapping[str, str] = {
    "ls": "meshswarm stack ls; meshswarm service ls; meshswarm node ls",
    "inspect": "meshswarm service inspect SERVICE; meshswarm node inspect NODE",
    "login": "meshswarm registry login HOST",
    "logout": "meshswarm registry logout HOST",
    "network create": "networks are made with the services that use them: `meshswarm deploy FILE`",
    "network inspect": "`meshswarm network ls -o json` has the details of all networks",
    "network rm": "a network is removed after its last service: `meshswarm stack rm NAME`",
    "volume create": "volumes are made with the first task that uses them: `meshswarm deploy FILE`",
    "system": "meshswarm prune",
    "join": _ADD_NODE,
    "cluster join": _ADD_NODE,
}
"""Commands of other tools without an equivalent, with what to do instead."""

OPTIONS: Mapping[str, str] = {
    "-q": "`-o name` prints only names",
    "--quiet": "`-o name` prints only names",
    "--format": "`-o json` is for programs, `-o wide` has more columns",
    "--pretty": "`-o yaml`, which is what people get without an option",
    "--no-trunc": "nothing is cut off; `-o wide` has more columns",
}
"""Options of Docker's listings, with what to use instead."""


def instead_of(group: str, name: str, tree: Mapping[str, object]) -> str | None:
    """Return the commands that the user may have meant by `name` in that group, or None.

    The root group is "".
    """
    typed = f"{group} {name}".strip()
    known = OF_OTHERS.get(typed) or ADVICE.get(typed)
    if known is not None:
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

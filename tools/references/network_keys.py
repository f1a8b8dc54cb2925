"""The meanings of the JSON keys of networks and endpoints."""

from meshswarm.network.endpoints import Standing

NETWORK = {
    "spans_hosts": "Whether tasks on different hosts reach each other in it",
    "subnet": "Its addresses; `null` if each engine chooses them",
    "traffic": "Between hosts: `encrypted`, `partly encrypted` or `plain text`; else `null`",
    "internal": "Whether it has no connection to the outside",
    "services": "Names of its services",
    "message": "Why it does not span hosts, and what helps",
}

ENDPOINT = {
    "name": "`SERVICE.SLOT`; `SERVICE.NODE` for a global service",
    "task_id": "Id of the task",
    "addresses": "Its address in each network that spans hosts",
    "standing": f"How fit it is: {', '.join(f'`{standing.value}`' for standing in Standing)}",
    "gets_traffic": "Whether it gets new connections",
}

#!/usr/bin/env python3
"""An example of a provider for `meshswarm node autoscale`: servers of Hetzner Cloud.

Copy it to every manager. There, `hcloud` must be logged in for the user of the node. Pass the
options of `hcloud server create` as arguments:

    meshswarm node autoscale burst --max 5 --cpus 4 --memory 7G --provider \
        '/opt/provider-hcloud.py --type cx33 --image SNAPSHOT_ID --network cluster'

The image needs cloud-init, an engine and `meshswarm`, and must not have joined a cluster.
"""

import json
import shlex
import subprocess
import sys
from typing import Any


def hcloud(*arguments: str, given: str = "") -> str:
    """Return what `hcloud` prints. Raises `CalledProcessError` if it fails."""
    command = ["hcloud", *arguments]
    return subprocess.run(command, input=given, capture_output=True, text=True, check=True).stdout


def label(request: dict[str, Any]) -> str:
    """Return the label that marks the servers of this pool, and of no other cluster."""
    return f"meshswarm-pool={request['pool']}.{request['cluster']}"


def names(request: dict[str, Any]) -> list[str]:
    """Return the names of the pool's servers."""
    servers = json.loads(hcloud("server", "list", "--selector", label(request), "-o", "json"))
    return [server["name"] for server in servers or ()]


def first_boot(request: dict[str, Any]) -> str:
    """Return the script with which a new server joins. The token is in no arguments."""
    join = ["meshswarm", "node", "join", "-", "--name", request["node"]]
    join += [f"--runtime={kind}" for kind in request["runtimes"]]
    return f"#!/bin/sh\n{shlex.join(join)} <<'TOKEN'\n{request['token']}\nTOKEN\n"


def add(request: dict[str, Any], options: list[str]) -> None:
    """Create the server, unless an earlier call has done so or does so right now."""
    if request["node"] in names(request):
        return
    own = ["--name", request["node"], "--label", label(request), "--user-data-from-file", "-"]
    try:
        hcloud("server", "create", *options, *own, given=first_boot(request))
    except subprocess.CalledProcessError:
        if request["node"] not in names(request):
            raise


def main() -> None:
    """Carry out the verb in the last argument."""
    *options, verb = sys.argv[1:] or [""]
    if verb not in ("add", "remove", "list"):
        sys.exit("the last argument must be add, remove or list")
    request = json.load(sys.stdin)
    try:
        if verb == "add":
            add(request, options)
        elif verb == "list":
            json.dump({"nodes": names(request)}, sys.stdout)
        elif request["node"] in names(request):
            hcloud("server", "delete", request["node"])
    except subprocess.CalledProcessError as error:
        sys.exit(" ".join(error.stderr.split()))  # the leader shows the last line
    except OSError as error:
        sys.exit(f"cannot run hcloud: {error.strerror}")


if __name__ == "__main__":
    main()

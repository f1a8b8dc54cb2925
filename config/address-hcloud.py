#!/usr/bin/env python3
"""An example for `meshswarm entry enable --address-command`: a floating IP of Hetzner Cloud.

Copy it to every manager. There, `hcloud` must be logged in for the user of the node. Each server
must have the name of its node, and the floating IP on its public interface:

    ip address add 203.0.113.7/32 dev eth0    # on every host, and in its network settings
    meshswarm entry enable --address 203.0.113.7 --address-command /opt/address-hcloud.py
"""

import json
import subprocess
import sys
from ipaddress import ip_address, ip_network


def hcloud(*arguments: str) -> str:
    """Return what `hcloud` prints. Raises `CalledProcessError` if it fails."""
    return subprocess.run(["hcloud", *arguments], capture_output=True, text=True, check=True).stdout


def assign(address: str, server: str) -> None:
    """Lead the floating IP with this address to the server. One of IPv6 is a whole network."""
    for load in json.loads(hcloud("floating-ip", "list", "-o", "json")) or ():
        if ip_address(address) in ip_network(load["ip"]):
            hcloud("floating-ip", "assign", str(load["id"]), server)
            return
    sys.exit(f"the project has no floating IP {address}")


def main() -> None:
    """Carry out the request on standard input."""
    if sys.argv[1:] != ["assign"]:
        sys.exit("the only argument must be assign")
    request = json.load(sys.stdin)
    if not request["address"]:
        sys.exit("name the floating IP: meshswarm entry enable --address IP")
    try:
        assign(request["address"], request["node"])
    except subprocess.CalledProcessError as error:
        sys.exit(" ".join(error.stderr.split()))  # the leader shows the last line
    except OSError as error:
        sys.exit(f"cannot run hcloud: {error.strerror}")


if __name__ == "__main__":
    main()

"""List the programs that a host needs, with their packages on the systems that we know."""

from attrs import frozen


@frozen
class Program:
    """A program, and the names of its package for apt and for dnf."""

    name: str
    apt: str
    dnf: str
    is_optional: bool = False
    """Whether only hosts with apt, and Fedora, get it. RHEL and its relatives lack the package."""


PROGRAMS = (
    Program("nft", apt="nftables", dnf="nftables"),
    Program("ip", apt="iproute2", dnf="iproute"),
    Program("conntrack", apt="conntrack", dnf="conntrack-tools"),
    Program("wg", apt="wireguard-tools", dnf="wireguard-tools"),
    Program("btrfs", apt="btrfs-progs", dnf="btrfs-progs", is_optional=True),
    Program("keepalived", apt="keepalived", dnf="keepalived"),
    Program("restic", apt="restic", dnf="restic", is_optional=True),
    Program("git", apt="git", dnf="git-core"),
    Program("ssh", apt="openssh-client", dnf="openssh-clients"),
    Program("tar", apt="tar", dnf="tar"),
)

OF_WITNESS = ("ip", "ssh", "tar")
"""The programs that a witness needs. Any manager may be asked for the keys of a git server."""

WITH_OLD_RESTIC = ("debian 11", "ubuntu 20.04", "ubuntu 22.04")
"""The package of these systems is too old for backups, so it is not installed."""

SNAP = "Docker is the snap, which cannot start the entry, mount a standby, or see the host's paths"
AFTER_SNAP = "save the data of its volumes, then `snap remove docker && apt-get install docker.io`"


def docker_package(installer: str, system: str) -> str | None:
    """Return the distribution's own package of Docker. RHEL and its rebuilds have none."""
    if installer == "apt":
        return "docker.io"
    return {"fedora": "moby-engine", "amzn": "docker"}.get(system.partition(" ")[0])

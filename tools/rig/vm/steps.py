"""Use two servers as a user does, from install to uninstall. Each step checks its result.

`a` is the manager and `b` the worker. The stack `shop` has `web` on both, and `db` on `b`. The
steps of `power_cuts` and `guide` follow, on clusters of their own.
"""

import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from tests.support.docker_engine import IMAGE
from tests.support.firewalls import manual_lines
from tools.rig import answerer, traffic
from tools.rig.servers import disks
from tools.rig.vm import guide, laptop, power_cuts, slow_time
from tools.rig.vm.laptop import PORT, command, rows
from tools.rig.vm.machines import (
    FOLDER,
    MACHINES,
    SSH_CONFIG,
    A,
    B,
    Machine,
    expect,
    report,
    wait_until,
)

PATIENT_NODE = {
    "RAFT_HEARTBEAT_MS": 600,
    "RAFT_ELECTION_TIMEOUT_MS": 12_000,
    "LIVENESS_BEAT_MS": 4_000,
    "LIVENESS_SUSPECT_MS": 60_000,
    "LIVENESS_DOWN_MS": 240_000,
    "LIVENESS_STORM_AFTER_MS": 240_000,
    "LIVENESS_RESTART_MS": 240_000,
    "LIVENESS_SHUTDOWN_MS": 120_000,
    "LIVENESS_REBOOT_MS": 240_000,
}
"""Emulation is too slow for the defaults. With these, no timeout replaces a task during a run."""

REQUESTS_PER_S = 1 / slow_time.FACTOR
ANSWER_S = answerer.TIMEOUT_S * slow_time.FACTOR
HANDSHAKE_BYTES = 148
DATA = "cd /var/lib/docker/volumes/shop_data/_data"


def boot() -> None:
    """Start both machines, with systemd and cgroup v2."""
    for machine in MACHINES:
        machine.power_on()
    for machine in MACHINES:
        machine.await_boot()
    for machine in MACHINES:
        expect(machine.run("stat --file-system --format %T /sys/fs/cgroup"), "cgroup2fs")
        machine.run("systemctl start docker")
    report(A.run("uname -sr; systemctl --version | sed -n 1p; docker --version; python3 -V"))


def firewall() -> None:
    """Enable ufw, with SSH and the lines of the manual."""
    for machine in MACHINES:
        lines = manual_lines(machine.address, "ufw allow")
        machine.run(f"ufw allow 22/tcp\n{lines}ufw --force enable")


def create() -> None:
    """Install over SSH, on hosts that have no package index."""
    variables = " ".join(f"MESHSWARM_{name}={value}" for name, value in PATIENT_NODE.items())
    lines = shlex.quote(f"[Service]\nEnvironment={variables}")
    folder = "/etc/systemd/system/meshswarm.service.d"
    for machine in MACHINES:
        machine.run(f"mkdir -p {folder}; echo {lines} > {folder}/patient.conf")
    command(f"cluster create root@a root@b --no-standby {_over_ssh()}")
    for machine in MACHINES:
        state = machine.run("systemctl is-active meshswarm; systemctl is-enabled meshswarm")
        expect(state.split(), ["active", "enabled"])
    expect(_of_nodes("role"), ["manager", "worker"])


def root() -> None:
    """Run commands as root on the manager, without a context: push an image."""
    A.run(
        "cd $(mktemp -d); chmod 755 .; mkdir bin; cp /usr/bin/busybox bin; ln -s busybox bin/sleep;"
        f"tar -c . | docker import - {IMAGE}; meshswarm image push {IMAGE}"
    )
    B.run(f"docker image inspect {IMAGE}")


def deploy() -> None:
    """Deploy services, and call them across the hosts."""
    web = laptop.answering(ports=[f"{PORT}:80"], deploy={"mode": "global"})
    # As a container's first process, `sleep` ignores SIGTERM. That prolongs a shutdown.
    db = {"image": IMAGE, "command": ["sleep", "1000000"], "volumes": ["data:/data"]}
    on_b = {"deploy": {"placement": {"constraints": ["node.hostname == b"]}}}
    laptop.deploy("shop", {"web": web, "db": {**db, **on_b}}, volumes={"data": {}})
    command("node pause a")
    laptop.deploy("single", {"web": laptop.answering()})
    command("node activate a")
    with _no_request_lost(A, B) as load:
        wait_until(lambda: {answer["node"] for answer in load.answers} == {"a", "b"}, "both answer")


def encrypted() -> None:
    """See that those calls went through the kernel's WireGuard."""
    expect(_of_nodes("overlay"), ["encrypted"] * 2)
    for machine in MACHINES:
        expect(len(machine.run("ip -brief link show type wireguard").splitlines()), 1)
        _device, _peer, received, sent = machine.run("wg show all transfer").split()
        expect(min(int(received), int(sent)) > HANDSHAKE_BYTES, True)


def backup() -> None:
    """Back up and restore a volume with a setgid folder, inside the unit's sandbox."""
    look = f"{DATA}; stat -c '%n %a %g' * team/*; cat team/file"
    B.run(f"{DATA}; install -d -m 2770 -g 70 team; echo saved > team/file")
    saved = B.run(look)
    command(f"volume backup shop_data {FOLDER}/data.tar --force")
    B.run(f"{DATA}; rm -r team; touch later")
    command(f"volume restore shop_data {FOLDER}/data.tar --force")
    expect(B.run(look), saved)


def reboot_worker() -> None:
    """Reboot the worker under requests. Its single replica moves, and its database returns."""
    _reboot(B, staying=A)
    wait_until(lambda: B.run("docker ps -q -f name=shop_db"), "the database runs again")
    expect(command("exec shop_db -- /bin/busybox cat /data/team/file"), "saved\n")


def reboot_manager() -> None:
    """Reboot the only manager under requests."""
    _reboot(A, staying=B)


def upgrade() -> None:
    """Roll another build over the hosts under requests. No container restarts."""
    before = [_containers(machine) for machine in MACHINES]
    with _no_request_lost(A, B):
        command(f"cluster upgrade {_over_ssh()}", laptop.other_build())
    expect(_of_nodes("version"), [laptop.OTHER_VERSION] * 2)
    expect([_containers(machine) for machine in MACHINES], before)


def uninstall() -> None:
    """Remove the stacks, let the worker leave, and take everything away but the volume."""
    paths = "/opt/meshswarm /usr/local/bin/meshswarm /etc/systemd/system/meshswarm.service"
    command("stack rm shop single")
    B.run("meshswarm node leave --timeout 15m")
    for machine in (B, A):
        machine.run("meshswarm uninstall --yes")
        left = (
            f"ls -d {paths} /etc/meshswarm /run/meshswarm 2>/dev/null",
            "docker ps --all --format '{{.Names}}'",
            "docker network ls --filter type=custom --format '{{.Name}}'",
            "ip -brief link show type wireguard; ip -brief link show type vxlan",
            "nft list tables | grep meshswarm",
            "pgrep --list-full --full '[/]opt/meshswarm/'",
        )
        expect([found for task in left if (found := machine.run(f"{task} || true"))], [])
    expect(B.run(f"{DATA}; cat team/file"), "saved")


STEPS: dict[str, Callable[[], None]] = {
    step.__name__.replace("_", "-"): step
    for step in (
        *(boot, firewall, create, root, deploy, encrypted, backup),
        *(reboot_worker, reboot_manager, upgrade, uninstall),
        *power_cuts.STEPS,
        *guide.STEPS,
    )
}


def _reboot(going: Machine, staying: Machine) -> None:
    with _no_request_lost(staying) as load:

        def gets_traffic(since: int) -> bool:
            return going.name in {answer["node"] for answer in load.answers[since:]}

        wait_until(partial(gets_traffic, 0), f"{going.name} gets traffic")
        going.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 reboot")
        wait_until(lambda: not going.pid(), f"{going.name} has shut down")
        going.power_on()
        going.await_boot()
        wait_until(partial(gets_traffic, len(load.answers)), f"{going.name} gets traffic again")
    running = [
        machine.name for machine in MACHINES if machine.run("docker ps -q -f name=single_web")
    ]
    expect(running, [staying.name])


@contextmanager
def _no_request_lost(*entries: Machine) -> Iterator[traffic.Load]:
    """Have `web` call its own service through the published port of these machines."""
    requests = [
        partial(answerer.ask, machine.address, PORT, "call web 80", ANSWER_S) for machine in entries
    ]
    with traffic.load(requests, REQUESTS_PER_S) as load:
        yield load
    report(f"{len(load.answers)} requests were answered, and {len(load.failures)} failed")
    expect(load.failures, [])


def _containers(machine: Machine) -> list[str]:
    listing = "docker inspect --format '{{.Id}} {{.State.StartedAt}}' $(docker ps -q)"
    return sorted(machine.run(listing).splitlines())


def _of_nodes(key: str) -> list[object]:
    return [row[key] for row in sorted(rows("node ls"), key=lambda row: row["name"])]


def _over_ssh() -> str:
    return f"--yes --timeout 15m --ssh-config {SSH_CONFIG} --wheels {disks.wheels()}"

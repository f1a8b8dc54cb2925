"""Follow the guide on machines with AppArmor and cgroup v2, up to its power cut.

The cluster is like that of `power_cuts`. The laptop also runs the mirror of images and an authority
for certificates.
"""

import json
import shlex
import shutil
import ssl
import sys
from functools import partial
from pathlib import Path

from tests.support.guide import Reader
from tests.support.http_entry import authority, get
from tools.rig.servers import mirror
from tools.rig.servers.server import MIRROR_PORT
from tools.rig.vm import laptop, power_cuts, slow_time
from tools.rig.vm.machines import (
    FOLDER,
    LAPTOP,
    MACHINES,
    WITH_APPARMOR,
    A,
    Machine,
    expect,
    report,
    wait_until,
)

DOMAIN = "shop.test"
HOME = FOLDER / "reader"
ROOT_CERTIFICATE = HOME / "root.pem"
MIRROR = f"{LAPTOP}:{MIRROR_PORT}"
ENGINE_SETTINGS = {"registry-mirrors": [f"http://{MIRROR}"], "insecure-registries": [MIRROR]}

PROFILES = """
for pid in $(docker inspect --format '{{.State.Pid}}' $(docker ps -q)); do
    test ! -e /proc/$pid/attr || cat /proc/$pid/attr/apparmor/current
done
"""


def apparmor() -> None:
    """Begin a new cluster on new disks, with AppArmor and the profiles that Debian ships."""
    power_cuts.new_cluster({"/etc/docker/daemon.json": json.dumps(ENGINE_SETTINGS).encode()})
    _start()
    for machine in MACHINES:
        machine.run("systemctl is-active apparmor")
    report(A.run("uname -sr; dockerd --version; apparmor_parser --version | sed -n 1p"))


def guide_deploy() -> None:
    """Start the entry, and build, deploy and visit the guide's app there."""
    _start()
    shutil.rmtree(HOME, ignore_errors=True)
    HOME.mkdir()
    reader = _reader(HOME)
    with mirror.serving(mirror.stock(), LAPTOP, MIRROR_PORT), authority(HOME, LAPTOP, 80) as pebble:
        (root,) = pebble.trust.get_ca_certs(binary_form=True)
        ROOT_CERTIFICATE.write_text(ssl.DER_cert_to_PEM_cert(root))
        for machine in MACHINES:
            pebble.point(DOMAIN, machine.address)
        options = " ".join(pebble.options)
        reader.replaced["entry enable\n"] = f"entry enable --timeout 15m {options}\n"
        reader.shell("meshswarm node drain laptop")  # it has no engine for the entry
        reader.shell("meshswarm cluster defaults --standby")
        reader.follow("servers", "Serve HTTP and HTTPS")
        reader.follow("tutorial", "Write the app")
        reader.follow("tutorial", "Deploy")
        for machine in MACHINES:
            wait_until(partial(_visit, machine), f"{machine.name} serves the app")
    _resolve(A)
    expect("Visit number" in reader.follow("tutorial", "Visit the app"), True)
    for machine in MACHINES:
        _check_confinement(machine)


def guide_cut() -> None:
    """Cut the power of that app's database. The standby takes over, with all visits."""
    _start()
    reader = _reader(HOME / "shop")
    primary, second = power_cuts.protected()
    before = wait_until(partial(_visit, second), f"{second.name} serves the app")
    wait_until(lambda: "synchronous" in reader.shell("meshswarm volume ls"), "the copy is in sync")
    primary.power_off()
    after = wait_until(partial(_visit, second), f"{second.name} has taken over")
    report(f"the last visit before the cut had number {before}, and the first after it {after}")
    expect(after > before, True)  # a visit that has timed out may be counted too
    _resolve(second)
    expect(f"over from {primary.name}" in reader.shell("meshswarm why db"), True)
    _check_confinement(second)


STEPS = (apparmor, guide_deploy, guide_cut)


def _start() -> None:
    for machine in MACHINES:
        machine.power_on(WITH_APPARMOR)
    power_cuts.start(*MACHINES)


def _check_confinement(machine: Machine) -> None:
    """Check that cgroup v2 and AppArmor hold all containers, and that AppArmor denied nothing."""
    groups = machine.run("docker info --format '{{.CgroupVersion}} {{.CgroupDriver}}'")
    expect(groups, "2 systemd")
    profiles = machine.run(PROFILES).splitlines()
    expect(set(profiles), {"docker-default (enforce)"})
    log = machine.run("journalctl --boot --output cat _TRANSPORT=kernel _TRANSPORT=audit")
    expect('name="docker-default"' in log, True)  # so AppArmor's messages arrive there
    expect([line for line in log.splitlines() if 'apparmor="DENIED"' in line], [])
    report(f"AppArmor confines {len(profiles)} containers on {machine.name}, and denied nothing")


def _visit(machine: Machine) -> int | None:
    """Return the number of a new visit through this machine, or None if it fails."""
    trust = ssl.create_default_context(cafile=ROOT_CERTIFICATE)
    answer = get((machine.address, 443), DOMAIN, tls=trust)
    return int(answer.body.removeprefix("Visit number ")) if answer.status == 200 else None


def _reader(folder: Path) -> Reader:
    """Return a reader in this folder, whose commands have slow clocks and more patience."""
    program = HOME / "meshswarm"
    slow = shlex.join((sys.executable, "-m", slow_time.__name__))
    program.write_text(f'#!/bin/sh\nexec {slow} "$@"\n')
    program.chmod(0o755)
    variables = {
        "PATH": f"{HOME}:/usr/bin:/bin",
        "HOME": str(HOME),
        "LANG": "C.UTF-8",
        "PYTHONPATH": str(laptop.ROOT),
        "DOCKER_HOST": f"unix://{HOME}/none",
        "MESHSWARM_CONTEXT": str(power_cuts.CONTEXT),
    }
    replaced = {"shop.example.org": DOMAIN, "up -d ": "up -d --timeout 15m "}
    return Reader(folder, variables, replaced, checks_output=False)


def _resolve(machine: Machine) -> None:
    """Let curl visit this machine, trust the authority, and try again if emulation stalls."""
    settings = (f'resolve "{DOMAIN}:443:{machine.address}"', f"cacert {ROOT_CERTIFICATE}")
    (HOME / ".curlrc").write_text("\n".join((*settings, "retry 10", "no-progress-meter\n")))

"""Plan the steps that bring a host from its facts to a goal. Each step can be repeated."""

from collections.abc import Collection, Sequence
from enum import Enum, auto
from shlex import join, quote

from attrs import field, frozen

from meshswarm.actions.hosts.bundles import Bundle, pinned
from meshswarm.actions.hosts.facts import (
    OF_CONVERSION,
    OF_MIRROR,
    OF_WITNESS,
    PROGRAMS,
    WITH_OLD_RESTIC,
    Facts,
    docker_package,
)
from meshswarm.actions.hosts.layout import (
    BUNDLES,
    CREATING,
    CURRENT,
    GO_BACK,
    HOME,
    LINK,
    NEEDRESTART,
    PROGRAM,
    RELEASES,
    RESTIC_LINK,
    UNIT,
    unit_text,
)
from meshswarm.features.backup.restic import OLDEST as OLDEST_RESTIC
from meshswarm.model.network import DEFAULT_POOL


class Feed(Enum):
    """The input of a step, which is made only when the step runs."""

    NOTHING = auto()
    WHEELS = auto()
    TOKEN = auto()


@frozen
class ScriptStep:
    """A script for root, with words for the user that continue "cannot ..."."""

    words: str
    script: str
    feed: Feed | Bundle = Feed.NOTHING
    changes_facts: bool = False
    """Whether the following steps must be planned again after this one."""
    given: bytes = field(default=b"", repr=False)
    """The input of a step without a feed."""
    if_failed: str = ""
    """For a step whose failure is only a warning: what the host then cannot do."""


@frozen(kw_only=True)
class SoftwareGoal:
    """The software that hosts are to have."""

    build: str
    """The name of the build."""
    unit: str
    """The text of the build's example unit."""
    docker: bool = False
    """Whether to install and start Docker where it is missing."""

    def docker_on(self, facts: Facts) -> bool:
        """Return whether to install and start Docker on this host."""
        return self.docker and not facts.is_witness

    @property
    def release(self) -> str:
        """Return the build's folder."""
        return f"{RELEASES}/{self.build}"

    def unit_on(self, facts: Facts) -> str:
        """Return the unit for this host, which keeps the path of its settings."""
        return unit_text(self.unit, facts.config, [PROGRAM])


_FUNCTIONS = """
point() { ln -sfn "$2" "$1.new"; mv -T "$1.new" "$1"; }
write() { printf %s "$2" >"$1.new"; sync "$1.new"; mv "$1.new" "$1"; }
start() {
    systemctl "$1" meshswarm && return
    journalctl --unit meshswarm --lines 8 --output cat --no-pager >&2
    return 1
}
"""
"""`point LINK TARGET` and `write FILE TEXT` are atomic."""

_GO_BACK = f"""#!/bin/sh
# Return this host to the release that it ran before the last upgrade.
set -eu
ln -sfn "$(readlink {HOME}/previous)" {CURRENT}.new
mv -T {CURRENT}.new {CURRENT}
if [ -e {HOME}/previous.service ]; then
    cp {HOME}/previous.service {UNIT}
    systemctl daemon-reload
    systemctl restart meshswarm
fi
"""

_AWAIT_CLOUD_INIT = """
# cloud-init may still set up mirrors. A command that it has started would wait for itself.
if command -v cloud-init >/dev/null && ! grep -Eqs 'cloud-(init|final)' /proc/self/cgroup; then
    timeout 300 cloud-init status --wait >/dev/null 2>&1 || true  # its faults are not ours
fi
"""

_APT = """
errors=$(mktemp); trap 'rm -f "$errors"' EXIT
# apt itself waits only for the locks of dpkg, not for those of its lists and its downloads.
apt_get() {
    for _ in $(seq 60); do
        DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=l \\
            apt-get -q -o DPkg::Lock::Timeout=300 "$@" 2>"$errors" && return
        grep -Eq 'Could not get lock .*/(lists|archives)/lock' "$errors" || break
        sleep 5
    done
    cat "$errors" >&2
    return 1
}
apt_get update || echo 'apt-get update failed, so the present lists are used' >&2
"""

_DNF = """
# A package can bring a newer OpenSSL, with which an older OpenSSH refuses to start.
dnf_install() {
    sshd -t 2>/dev/null && was_sound=yes || was_sound=
    ssh=
    for one in openssh-server openssh-clients; do ! rpm --quiet -q $one || ssh="$ssh $one"; done
    [ -z "$ssh" ] || dnf upgrade --assumeyes $ssh
    dnf install --assumeyes "$@"
    [ -z "$was_sound" ] || sshd -t || {
        echo 'sshd no longer works: run `dnf upgrade` in an open session, or at the console' >&2
        return 1
    }
}
"""

_TRUST_THE_HOST = """
# OpenSSL looks for authorities only in the bundle. The last file is Debian's, and may come later.
for file in /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem \\
    /etc/ssl/certs/ca-certificates.crt; do [ ! -e $file ] || break; done
ln -sf $file "$folder/ssl/cert.pem"
"""

_NO_AUTOMATIC_RESTART = r"""# Unattended upgrades would restart the nodes of several hosts at once.
# `meshswarm cluster reboot` gives them the new libraries, one host at a time.
$nrconf{override_rc}{qr(^meshswarm\.service$)} = 0;
"""

_ENABLE_DOCKER = ScriptStep("let Docker start at each boot", "systemctl enable docker")


NO_MIRROR = "it cannot mirror volumes, so their data gets no standby there"


def mirror_packages(facts: Facts) -> list[str]:
    """Return the packages that the host lacks to mirror volumes. All systems name them alike."""
    names = OF_MIRROR if facts.conversion_bytes is None else (*OF_MIRROR, *OF_CONVERSION)
    wanted = (program for program in PROGRAMS if program.name in names and not facts.is_witness)
    return [program.apt for program in wanted if program.name not in facts.programs]


def missing_packages(facts: Facts) -> list[str]:
    """Return the packages that the host must get, by Debian's names on unknown systems.

    Those of the mirror count only for a new host that can install them, so they stop no upgrade.
    """
    needless = facts.programs.union(OF_CONVERSION)
    lacking = [program for program in PROGRAMS if program.name not in needless]
    if facts.node is not None or not facts.installer:
        lacking = [program for program in lacking if program.name not in OF_MIRROR]
    if facts.is_witness:
        lacking = [program for program in lacking if program.name in OF_WITNESS]
    if facts.installer != "apt" and not facts.system.startswith("fedora"):
        lacking = [program for program in lacking if not program.is_optional]
    if facts.system in WITH_OLD_RESTIC or restic_for(facts):
        lacking = [program for program in lacking if program.name != "restic"]
    return [program.dnf if facts.installer == "dnf" else program.apt for program in lacking]


def restic_for(facts: Facts) -> Bundle | None:
    """Return the restic that the host gets, if its own is missing or too old and one is pinned."""
    if facts.is_witness or ("restic" in facts.programs and not _has_old_restic(facts)):
        return None
    return pinned().get(("restic", facts.machine))


def _has_old_restic(facts: Facts) -> bool:
    return bool(facts.restic_version) and facts.restic_version < OLDEST_RESTIC


def prepare(facts: Facts, goal: SoftwareGoal) -> list[ScriptStep]:
    """Return the steps that put packages and the build on the host. They touch no running node."""
    steps = []
    also = ", and upgrade OpenSSH to fit" if facts.installer == "dnf" else ""
    if facts.installer and (names := missing_packages(facts)):
        # On Debian, wireguard-tools recommends a kernel package.
        script = _install(facts, names, "--no-install-recommends")
        words = f"install the packages {', '.join(names)}{also}"
        steps.append(ScriptStep(words, script, changes_facts=True))
    if facts.installer and facts.node is not None and (names := mirror_packages(facts)):
        script = _install(facts, names, "--no-install-recommends")
        words = f"install the packages {', '.join(names)}{also}"
        steps.append(ScriptStep(words, script, if_failed=f"until it has them, {NO_MIRROR}"))
    docker = docker_package(facts.installer, facts.system)
    if goal.docker_on(facts) and docker and not facts.has_docker:
        steps.append(ScriptStep(f"install the package {docker}{also}", _install(facts, [docker])))
    if goal.docker_on(facts) and not facts.docker_runs:
        steps.append(ScriptStep("start Docker", "systemctl enable --now docker"))
    elif goal.docker_on(facts) and facts.is_docker_disabled:
        steps.append(_ENABLE_DOCKER)
    if restic := restic_for(facts):
        script = f"{_unpack_bundle(restic)}point {RESTIC_LINK} {restic.folder}/bin/restic\n"
        words = f"install restic {restic.version} as {RESTIC_LINK}"
        steps.append(ScriptStep(words, _FUNCTIONS + script, restic))
    if goal.release not in facts.releases:
        python = pinned()["python", facts.machine]
        if python.folder not in facts.bundles:
            words = f"install Python {python.version} in {BUNDLES}"
            steps.append(ScriptStep(words, _unpack_bundle(python, _TRUST_THE_HOST), python))
        words = f"install meshswarm {goal.build} in {RELEASES}"
        steps.append(ScriptStep(words, _unpack_release(python, goal.release), Feed.WHEELS))
    return steps


def _install(facts: Facts, names: Sequence[str], *apt_options: str) -> str:
    if facts.installer == "dnf":
        return f"{_AWAIT_CLOUD_INIT}{_DNF}dnf_install {join(names)}"
    return f"{_AWAIT_CLOUD_INIT}{_APT}apt_get install --yes {join([*apt_options, *names])}"


def _filled(folder: str, filling: str) -> str:
    """Return a script that runs `filling` in an empty `$folder`, unless that folder is complete."""
    parent = folder.rpartition("/")[0]
    return f"""folder={quote(folder)}
mkdir -p {parent}
exec 9<{parent}; flock 9  # an interrupted attempt may still run
if [ ! -e "$folder/complete" ]; then
    trap '[ -e "$folder/complete" ] || rm -rf "$folder"' EXIT  # it may have filled the disk
    rm -rf "$folder"; mkdir "$folder"
    {filling}
    ! command -v restorecon >/dev/null || restorecon -R "$folder"
    sync -f "$folder"; touch "$folder/complete"
fi
"""


def _unpack_bundle(bundle: Bundle, finish: str = "") -> str:
    """Return the script that makes a bundle's folder from the archive on standard input."""
    return _filled(bundle.folder, f'tar -xz --no-same-owner -C "$folder"\n{finish}')


def _unpack_release(python: Bundle, release: str) -> str:
    """Return the script that makes a release from the archive of wheels on standard input."""
    filling = f"""mkdir "$folder/wheels"
tar -x --no-same-owner -C "$folder/wheels"
{python.folder}/bin/python3 -I -m venv --without-pip "$folder"
pip=$(echo "$folder"/wheels/pip-*.whl)
PIP_CONFIG_FILE=/dev/null "$folder/bin/python" -I "$pip/pip" --isolated install --quiet \\
    --no-index --no-compile --no-cache-dir --disable-pip-version-check "$folder"/wheels/*.whl
rm -r "$folder/wheels"
"$folder/bin/python" -I -m compileall -q "$folder"/lib/*/site-packages/meshswarm
# A build that cannot be loaded fails here, before a node depends on it.
"$folder/bin/python" -I -c 'import docker, meshswarm.cli.main, meshswarm.node.lifecycle'"""
    return _filled(release, filling)


def switch(facts: Facts, goal: SoftwareGoal) -> list[ScriptStep]:
    """Return the steps that make the build the current release, and renew an installed unit."""
    release, steps = goal.release, []
    if facts.current != release or facts.link != PROGRAM:
        script = _keep(_going_back(facts, release)) + _point_to(release)
        if facts.installer == "apt":  # needrestart may come later, as Docker's package advises it
            script += f"mkdir -p {NEEDRESTART.rpartition('/')[0]}\n"
            script += f"write {NEEDRESTART} {quote(_NO_AUTOMATIC_RESTART)}\n"
        steps.append(
            ScriptStep(f"make it the current release, and link {LINK}", _FUNCTIONS + script)
        )
    if facts.unit and facts.unit != goal.unit_on(facts):
        steps.append(ScriptStep(f"renew {UNIT}", _FUNCTIONS + _write_unit(facts, goal)))
    return steps


def _going_back(facts: Facts, release: str) -> str:
    """Return the release to keep. One whose node does not run is only the last choice."""
    stopped = facts.previous if facts.node else ""
    kept = (facts.running, stopped, facts.current)
    return next((name for name in kept if name and name != release), "")


def _keep(previous: str) -> str:
    if not previous:
        return ""
    return f"""if [ "$(readlink {HOME}/previous)" != {quote(previous)} ]; then
    [ ! -e {UNIT} ] || cp {UNIT} {HOME}/previous.service
    point {HOME}/previous {quote(previous)}
fi
write {GO_BACK} {quote(_GO_BACK)}; chmod +x {GO_BACK}
"""


def _point_to(release: str) -> str:
    """Return the script that switches, and removes the releases and Pythons that nothing needs."""
    return f"""point {CURRENT} {quote(release)}
mkdir -p {LINK.rpartition("/")[0]}; point {LINK} {PROGRAM}
is_needed() {{
    [ "$1" = {quote(release)} ] || [ "$1" = "$(readlink {HOME}/previous)" ] ||
        cat /proc/[0-9]*/cmdline 2>/dev/null | grep -a "$1/[b]in/python" >/dev/null
}}
for one in {RELEASES}/*; do is_needed "$one" || {{ rm -f "$one/complete"; rm -r "$one"; }}; done
for one in {BUNDLES}/python-*; do
    grep -qsF "$one/" {RELEASES}/*/pyvenv.cfg || {{ rm -f "$one/complete"; rm -rf "$one"; }}
done
[ -e {HOME}/bin ] || point {HOME}/bin current/bin
"""


def _write_unit(facts: Facts, goal: SoftwareGoal) -> str:
    return f"write {UNIT} {quote(goal.unit_on(facts))}\nsystemctl daemon-reload\n"


def restart(facts: Facts, goal: SoftwareGoal) -> list[ScriptStep]:
    """Return the step that restarts the node, unless it runs the build with its unit already."""
    release = goal.release
    if facts.running == release and facts.unit == goal.unit_on(facts):
        return []
    script = f"""systemctl daemon-reload; start restart
pid=$(systemctl show --property MainPID --value meshswarm)
grep -qaF {quote(f"{release}/bin/")} "/proc/$pid/cmdline" && exit
echo 'the node runs another program: `systemctl cat meshswarm` shows which drop-in says so' >&2
exit 1
"""
    return [ScriptStep("restart the node; its tasks keep running", _FUNCTIONS + script)]


def install(facts: Facts, goal: SoftwareGoal) -> list[ScriptStep]:
    """Return all steps that install the build. A node that runs is restarted with it."""
    return [
        *prepare(facts, goal),
        *switch(facts, goal),
        *(restart(facts, goal) if facts.is_active else ()),
    ]


@frozen(kw_only=True)
class NewMember:
    """The place of a new node in its cluster."""

    address: str
    is_manager: bool
    runtimes: tuple[str, ...] = ()
    begins: str = ""
    """The name of the cluster, if the node is its first one."""
    standby: bool = True
    """Whether the cluster that the node begins gives new stacks a standby."""
    state: bytes = field(default=b"", repr=False)
    """For the first node of a restored cluster: a line with the passphrase, then the backup."""
    pool: str = DEFAULT_POOL
    """The setting `network.pool`."""
    outer_address: str = ""
    """The setting `network.address`, for a host that does not have the address that others use."""


def uses_docker(runtimes: Collection[str]) -> bool:
    """Return whether a node with these values of `--runtime` needs Docker."""
    return not runtimes or "docker" in runtimes


def enter(facts: Facts, goal: SoftwareGoal, member: NewMember) -> list[ScriptStep]:
    """Return the steps that give the host a running node. Only an upgrade touches one that runs."""
    if facts.is_active:
        return []
    steps = [*prepare(facts, goal), *switch(facts, goal)]
    needs_docker = uses_docker(member.runtimes) and not facts.is_witness
    if facts.is_docker_disabled and needs_docker and not goal.docker:
        steps.append(_ENABLE_DOCKER)
    options = [
        f"--name={facts.node_name}",
        f"--address={member.address}",
        f"--config={facts.config}",
    ]
    kinds = ["--witness"] if facts.is_witness else [f"--runtime={x}" for x in member.runtimes]
    options += ["--no-start", *kinds]
    role = "witness" if facts.is_witness else "manager" if member.is_manager else "worker"
    where = f"as the {role} {facts.node_name}"
    if facts.node is None and member.state:
        command = join([PROGRAM, "cluster", "restore", *options, "-"])
        script = f'IFS= read -r line\nMESHSWARM_BACKUP_PASSPHRASE="$line" {command} >/dev/null'
        words = f"begin the cluster from its backup {where}, at {member.address}"
        steps.append(ScriptStep(words, f"touch {CREATING}\n{script}", given=member.state))
    elif facts.node is None and member.begins:
        options += [] if member.standby else ["--no-standby"]
        command = join([PROGRAM, "cluster", "init", f"--cluster={member.begins}", *options])
        words = f"begin the cluster {member.begins} {where}, at {member.address}"
        steps.append(ScriptStep(words, f"touch {CREATING}\n{command} >/dev/null"))
    elif facts.node is None:
        command = join([PROGRAM, "node", "join", *options, "-"])
        steps.append(
            ScriptStep(f"join the cluster {where}, at {member.address}", command, Feed.TOKEN)
        )
    steps += _set_network(facts, member)
    script = f"{_write_unit(facts, goal)}systemctl enable meshswarm\nstart start"
    return [*steps, ScriptStep("start the node, now and at each boot", _FUNCTIONS + script)]


def _set_network(facts: Facts, member: NewMember) -> list[ScriptStep]:
    """Return the step that adds `[network]` to the node's settings, if the defaults do not fit."""
    pool = "" if member.pool == DEFAULT_POOL else member.pool
    values = {
        key: value for key, value in (("address", member.outer_address), ("pool", pool)) if value
    }
    if not values or facts.is_witness or (facts.node is not None and facts.node.has_network):
        return []
    section = "\n\n[network]\n" + "".join(f'{key} = "{value}"\n' for key, value in values.items())
    script = f"""config={quote(facts.config)}
grep -q '^.network.$' "$config" || write "$config" "$(cat "$config")"{quote(section)}
"""
    words = " and ".join(f"network.{key} to {value}" for key, value in values.items())
    return [ScriptStep(f"set {words}", _FUNCTIONS + script)]

"""The images of the apps, built once into the rig's cache, under the names of their vendors.

An image is Debian 13 with further layers. Each folder of `layers/` makes one: its `build.sh` runs
on the layers below it, like the lines of a Dockerfile. Debian's packages cannot be pinned, because
its mirrors drop a package when it is updated; the suite fixes their major versions.
"""

import gzip
import hashlib
import io
import platform
import shutil
import sys
import tarfile
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.actions.hosts import bundles
from tools.apps.catalog import PROJECTS
from tools.rig import debian
from tools.rig.debian import call
from tools.rig.image import Image
from tools.rig.servers import disks, mirror

RECIPES = Path(__file__).with_name("layers")
SUITE = "trixie"

INTERPRETER = "interpreter"
"""The layer with the Python that hosts get, and with the wheels of `REQUIREMENTS`."""

REQUIREMENTS = PROJECTS / "shop/app/requirements.txt"

LEFT_OUT = ("./dev/*", "./var/lib/apt/lists/*", "./var/cache/apt/*", "./usr/share/doc/*")
SLIM = "path-exclude=/usr/share/man/*\npath-exclude=/usr/share/locale/*\n"

RUN_RECIPE = """
mount -t overlay -o "lowerdir=$1,upperdir=$2/files,workdir=$2/work" overlay "$2/root"
cd "$2/root"
mount -t proc proc proc; mount --rbind /dev dev; mount --bind -o ro "$3" mnt
for file in etc/hosts etc/resolv.conf; do mount --bind -o ro "/$file" "$file"; done
exec chroot . env -i --chdir /mnt "PATH=$4" LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive bash -ec '
    apt_install() { apt-get -qq update; apt-get -qq install --no-install-recommends "$@"; }
    . ./build.sh'
"""
"""Runs in a mount namespace of its own. The arguments: lower layers, new layer, recipe, `PATH`."""


@frozen(kw_only=True)
class Plan:
    """The layers of an image above Debian, and its settings.

    A layer is a folder of `layers/`, `INTERPRETER`, or `PROGRAM==VERSION` for a static program of
    conda-forge.
    """

    layers: tuple[str, ...]
    settings: Image

    def plus(self, layer: str) -> Plan:
        """Return this image with a further layer."""
        return evolve(self, layers=(*self.layers, layer))

    def rebuilt(self) -> Plan:
        """Return another image with the same programs, since Debian has one version of each."""
        variables = {**self.settings.variables, "BUILD": "2"}
        return evolve(self, settings=evolve(self.settings, variables=variables))


def _plan(
    layer: str, command: str, port: int, volume: str, stop_signal: str = "", **variables: str
) -> Plan:
    settings = Image(
        layer=b"",
        variables={"PATH": debian.PATH, "LANG": "C.UTF-8", **variables},
        entrypoint=("docker-entrypoint.sh",),
        command=tuple(command.split()),
        volumes=(volume,),
        ports=(port,),
        stop_signal=stop_signal,
        working_dir=volume.removesuffix("/files"),
    )
    return Plan(layers=(layer,), settings=settings)


_WORDPRESS = _plan("wordpress", "apache2-foreground", 80, "/var/www/html", "SIGWINCH")
_REDMINE = _plan(
    "redmine", "rails server -b 0.0.0.0", 3000, "/usr/src/redmine/files", RAILS_ENV="production"
)
_GITEA = _plan(
    "gitea", "gitea web", 3000, "/data", GITEA_CUSTOM="/data/gitea", GITEA_WORK_DIR="/data/gitea"
)
_REDIS = _plan("redis", "redis-server", 6379, "/data")
_PYTHON = Image(
    layer=b"",
    variables={"PATH": debian.PATH, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/wheels"},
    command=("python",),
)

PLANS = {
    "wordpress:6": _WORDPRESS,
    "wordpress:6-next": _WORDPRESS.rebuilt(),
    "wordpress:6-bad": _WORDPRESS.plus("wordpress-bad"),
    "mariadb:11": _plan("mariadb", "mariadbd", 3306, "/var/lib/mysql"),
    "redmine:6": _REDMINE,
    "redmine:6-next": _REDMINE.rebuilt(),
    "redmine:6-bad": _REDMINE.plus("redmine-bad"),
    "redis:8": _REDIS,
    "redis:7": _REDIS,  # Debian has one version
    "python:3.15": Plan(layers=("python", INTERPRETER), settings=_PYTHON),
    "gitea/gitea:1.25.4": _GITEA.plus("gitea==1.25.4"),
    "gitea/gitea:1.25.5": _GITEA.plus("gitea==1.25.5"),
    "gitea/gitea:1.25.5-bad": _GITEA.plus("gitea==1.25.5").plus("gitea-bad"),
}


def stock(names: Collection[str] = PLANS.keys()) -> Path:
    """Return a folder for the rig's mirror, which has these images beside its usual ones."""
    plans = {name: plan for name, plan in PLANS.items() if name in names}
    debian.require(disks.TOOLS)
    usual = mirror.stock()
    with ThreadPoolExecutor(2) as threads:
        built = threads.map(_layers, (plan.layers for plan in plans.values()))
        layers = dict(zip(plans, built, strict=True))

    def build(folder: Path) -> None:
        call("cp", "--archive", f"{usual}/.", folder)
        with mirror.filling(folder) as url:
            for name, plan in plans.items():
                packed = [(layer / "layer.tar.gz").read_bytes() for layer in layers[name]]
                digests = [(layer / "digest").read_text() for layer in layers[name]]
                mirror.push(url, name, plan.settings.configuration(digests), packed)

    folders = (usual, *(folder for some in layers.values() for folder in some))
    return disks.cached("apps-mirror", (repr(plans), *map(debian.stamp_of, folders)), build)


def _layers(names: Sequence[str]) -> list[Path]:
    """Return the folders of Debian and of these layers, the lowest first."""
    folders = [_debian()]
    for name in names:
        if name == INTERPRETER:
            folders.append(_interpreter())
        else:
            folders.append(_from_conda(name) if "==" in name else _from_recipe(name, folders))
    return folders


def _debian() -> Path:
    def build(folder: Path) -> None:
        debian.bootstrap(folder / "files", SUITE)
        (folder / "files/etc/dpkg/dpkg.cfg.d/slim").write_text(SLIM)
        no_daemons = folder / "files/usr/sbin/policy-rc.d"
        no_daemons.write_text("#!/bin/sh\nexit 101\n")
        no_daemons.chmod(0o755)
        (folder / "files/etc/hosts").touch()
        _pack(folder, "./usr/share/locale/*")

    return disks.cached("apps-debian", (SUITE, SLIM, *LEFT_OUT), build)


def _from_recipe(name: str, below: Sequence[Path]) -> Path:
    recipe = RECIPES / name

    def build(folder: Path) -> None:
        for part in ("files", "work", "root"):
            (folder / part).mkdir()
        lower = ":".join(str(layer / "files") for layer in reversed(below))
        script = ("sh", "-ec", RUN_RECIPE, "sh", lower, folder, recipe, debian.PATH)
        call("unshare", "--mount", *script)
        # An overlay marks a deleted file with a device. No recipe needs a deletion to last.
        call("find", folder / "files", "-type", "c", "-delete")
        _pack(folder)

    texts = (f"{file.name}\n{file.read_text()}" for file in sorted(recipe.iterdir()))
    return disks.cached(f"apps-{name}", (RUN_RECIPE, *map(debian.stamp_of, below), *texts), build)


def _from_conda(package: str) -> Path:
    program = package.partition("==")[0]

    def build(folder: Path) -> None:
        create = ("micromamba", "create", "--yes", "--quiet", "--no-deps")
        call(*create, "--channel", "conda-forge", "--prefix", folder / "conda", package)
        target = folder / "files/usr/local/bin" / program
        call("install", "-D", folder / "conda/bin" / program, target)
        shutil.rmtree(folder / "conda")
        _pack(folder)

    return disks.cached(f"apps-{program}-program", (package,), build)


def _interpreter() -> Path:
    bundle = bundles.pinned()["python", platform.machine()]

    def build(folder: Path) -> None:
        root = folder / "files"
        with tarfile.open(fileobj=io.BytesIO(bundles.archive_of(bundle, None))) as archive:
            archive.extractall(root / "usr/local")
        wanted = ("pip", "--requirement", REQUIREMENTS)
        call(sys.executable, "-m", "pip", "download", "--dest", root / "wheels", *wanted)
        (wheel,) = (root / "wheels").glob("pip-*.whl")
        pip = root / "usr/local/bin/pip"
        pip.write_text(f'#!/bin/sh\nexec python /wheels/{wheel.name}/pip "$@"\n')
        pip.chmod(0o755)
        _pack(folder)

    return disks.cached("apps-interpreter", (bundle.folder, REQUIREMENTS.read_text()), build)


def _pack(folder: Path, *left_out: str) -> None:
    """Write the layer's `files` as `layer.tar.gz`, and the digest of the plain archive."""
    archive = folder / "layer.tar"
    excluded = (f"--exclude={pattern}" for pattern in (*LEFT_OUT, *left_out))
    call("tar", "--numeric-owner", *excluded, "-C", folder / "files", "-cf", archive, ".")
    content = archive.read_bytes()
    (folder / "digest").write_text(f"sha256:{hashlib.sha256(content).hexdigest()}")
    # Without compression, a pull costs the least processor time.
    (folder / "layer.tar.gz").write_bytes(gzip.compress(content, 0))
    archive.unlink()

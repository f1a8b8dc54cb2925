"""A real S3 server with a login for the rig: SeaweedFS, from conda-forge."""

import json
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from attrs import frozen

PACKAGE = "seaweedfs=4.18"
HOME = Path(__file__).resolve().parents[2] / ".venv" / "seaweedfs"
PROGRAM = HOME / "bin/weed"

START_S = 90.0

_OPTIONS = (
    *("-s3", "-s3.port.iceberg=0", "-master.telemetry=false"),
    *("-master.raftHashicorp", "-master.electionTimeout=500ms"),
    *("-master.volumeSizeLimitMB=1024", "-volume.max=100", "-volume.minFreeSpace=0"),
)


@frozen
class Server:
    """A running server. restic creates a bucket together with its repository."""

    address: str
    """`HOST:PORT`"""
    login: Mapping[str, str]
    """The variables with which clients log in."""

    def repository(self, bucket: str) -> str:
        """Return restic's address of a bucket."""
        return f"s3:http://{self.address}/{bucket}"


def install() -> str | None:
    """Install SeaweedFS unless it is there. Return what prevents that, or None."""
    if not PROGRAM.exists() and shutil.which("micromamba"):
        create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge"]
        subprocess.run([*create, "--prefix", HOME, PACKAGE], check=False)
    return None if PROGRAM.exists() else f"micromamba has not installed {PACKAGE}"


@contextmanager
def server(host: str = "127.0.0.1") -> Iterator[Server]:
    """Run an empty server on a free port of this address, and delete its data afterwards."""
    key, secret, ports = secrets.token_hex(8), secrets.token_hex(16), _free_ports(host)
    user = {"name": "rig", "credentials": [{"accessKey": key, "secretKey": secret}]}
    with tempfile.TemporaryDirectory(prefix="s3-") as name:
        users, log = Path(name, "users.json"), Path(name, "log")
        users.write_text(json.dumps({"identities": [{**user, "actions": ["Admin"]}]}))
        command = [
            *("setpriv", "--pdeathsig", "KILL", str(PROGRAM), "-logtostderr", "server", *_OPTIONS),
            *(f"-dir={name}", f"-s3.config={users}", "-ip=127.0.0.1", f"-s3.ip.bind={host}"),
            *(f"-{part}.localSocket={name}/{part}.sock" for part in ("filer", "s3")),
            *(f"-{option}={port}" for option, port in ports.items()),
        ]
        with log.open("w") as out, subprocess.Popen(command, stdout=out, stderr=out) as process:
            try:
                until_s = time.monotonic() + START_S
                while not _listens(host, ports["s3.port"]):
                    if process.poll() is not None or time.monotonic() > until_s:
                        raise RuntimeError(f"SeaweedFS has not started: {log.read_text()[-2000:]}")
                    time.sleep(0.1)
                login = {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}
                yield Server(f"{host}:{ports['s3.port']}", login)
            finally:
                process.kill()
                for port in ports.values():  # no option moves these sockets
                    for left in Path("/tmp").glob(f"seaweedfs-*-grpc-{port}.sock"):
                        left.unlink()


def _free_ports(host: str) -> dict[str, int]:
    with ExitStack() as held:
        return {
            f"{part}.{kind}": held.enter_context(socket.create_server((host, 0))).getsockname()[1]
            for part in ("master", "volume", "filer", "s3")
            for kind in ("port", "port.grpc")
        }


def _listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0

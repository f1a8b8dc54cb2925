"""Where an engine with the containerd store keeps its images."""

from pathlib import Path

from meshswarm.features.disks.agent import inventory
from meshswarm.features.disks.agent.inventory import containerd_root

STORE = {"DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}


def using(address):
    return STORE | {"Containerd": {"Address": address}}


def test_only_the_hosts_containerd_has_a_folder_outside_the_engines(tmp_path, monkeypatch):
    monkeypatch.setattr(inventory, "CONTAINERD_SETTINGS", file := tmp_path / "config.toml")
    assert Path("/var/lib/containerd") == containerd_root(using("/run/containerd/containerd.sock"))
    assert containerd_root(using("/var/run/docker/containerd/containerd.sock")) is None
    assert containerd_root(STORE | {"SecurityOptions": ["name=rootless"]}) is None
    assert containerd_root({"DriverStatus": [["Backing Filesystem", "extfs"]]}) is None
    file.write_text('root = "/big/containerd"\n[grpc]\naddress = "/run/other.sock"')
    assert Path("/big/containerd") == containerd_root(using("/run/other.sock"))
    assert Path("/big/containerd") == containerd_root(STORE)

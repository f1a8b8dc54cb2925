"""A real registry on loopback, for the engine of this machine."""

import io
import json
import secrets
import socket
import subprocess
from contextlib import closing, contextmanager

import docker

from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.ports import free_port


class LocalRegistry:
    """`name` is its one repository. All of its images have the label `label`."""

    def __init__(self, api, port):
        self.api, self.name = api, f"127.0.0.1:{port}/app"
        self.label = f"test-{secrets.token_hex(4)}"

    def publish(self, tag):
        """Give the registry an image that the engine does not have. Return its digest."""
        recipe = io.BytesIO(f"FROM {IMAGE}\nLABEL {self.label}={tag}\n".encode())
        list(self.api.build(fileobj=recipe, tag=f"{self.name}:{tag}", rm=True))
        said = list(self.api.push(self.name, tag, stream=True, decode=True))
        digest = self.api.inspect_distribution(f"{self.name}:{tag}")["Descriptor"]["digest"]
        assert not any("error" in notice for notice in said), said
        self.api.remove_image(f"{self.name}:{tag}")
        return digest

    def in_engine(self):
        """Return the engine's images with the label, by its value."""
        found = self.api.images(all=True, filters={"label": self.label})
        return {path["Labels"][self.label]: path["Id"] for path in found}


@contextmanager
def local_registry(folder):
    port, config = free_port(), folder / "registry.yml"
    storage = {"filesystem": {"rootdirectory": str(folder / "registry")}}
    http = {"addr": f"127.0.0.1:{port}"}
    config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": http}))

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    silent = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with (
        closing(docker.from_env(use_context=False)) as client,
        subprocess.Popen(["docker-registry", "serve", str(config)], **silent) as server,
    ):
        registry = LocalRegistry(client.api, port)
        try:
            eventually(listens)
            yield registry
        finally:
            server.kill()
            for container in client.api.containers(all=True, filters={"label": registry.label}):
                client.api.remove_container(container["Id"], force=True)
            for image_id in registry.in_engine().values():
                client.api.remove_image(image_id, force=True)

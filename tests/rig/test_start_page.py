"""The guide's first page on one host with Docker. busybox stands in for nginx."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.dev import eventually
from tests.support.guide import Reader
from tools.rig.engine import Engine
from tools.rig.image import Image, Layer
from tools.rig.rig import raised

pytestmark = pytest.mark.engines


def web_server() -> Image:
    layer = Layer()
    layer.copy_busybox()
    layer.file("/www/index.html", "<title>Welcome to nginx!</title>\n")
    command = ("httpd", "-f", "-vv", "-h", "/www")
    return Image(
        layer=layer.close(), variables={"PATH": "/bin"}, command=command, stop_signal="SIGKILL"
    )


def test_an_app_is_deployed_survives_the_leader_and_is_removed() -> None:
    with raised("a") as rig, rig.entered("a"):
        engine = Engine(rig, "a")
        engine.boot()
        engine.load(web_server().saved("nginx:latest"))
        (home := rig.scratch / "home").mkdir()
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        variables = {"PATH": path, "HOME": str(home), "DOCKER_HOST": engine.url}
        reader = Reader(home, variables)
        try:
            reader.follow("start", "Start and deploy")
            assert "hello_web.3" in reader.shell("meshswarm ps")
            eventually(lambda: ":200\n" in reader.shell("meshswarm logs web"))
            reader.follow("start", "Break it")
            assert 1 == len(re.findall(r"^n\d .* down ", reader.shell("meshswarm node ls"), re.M))
            reader.follow("start", "Remove it")
            eventually(lambda: "" == engine.docker("ps", "--quiet"))
        finally:
            subprocess.run(["meshswarm", "dev", "stop"], cwd=home, env=variables, check=False)

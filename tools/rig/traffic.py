"""Services that answer (`answerer`), and clients that call them while something happens."""

import itertools
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from attrs import Factory, frozen

from tests.support.docker_engine import IMAGE
from tools.rig import answerer

PYTHON = f"{sys.base_prefix}/bin/python3.{sys.version_info.minor}"

MOST_REQUESTS = 30_000
"""After this many requests a load ends by itself."""


def host_programs() -> list[str]:
    """Return the mounts with which a container can run this machine's programs."""
    folders = {"/usr", "/lib", "/lib64", sys.base_prefix, str(Path(__file__).parent)}
    return [f"{folder}:{folder}:ro" for folder in sorted(folders) if Path(folder).exists()]


def service(*, on: str = "", replicas: int = 1, is_process: bool = False, **more: Any) -> Any:
    """Return the Compose service of an answerer. `on` compares its node's name: `== a`."""
    readiness = {"tcp": {"port": 80}, "interval": "500ms", "timeout": "20s"}
    own: dict[str, Any] = {"probes": {"readiness": readiness}}
    container = {"image": IMAGE, "volumes": host_programs()}
    return {
        "command": [PYTHON, "-IS", answerer.__file__],
        "environment": {"NODE": "{{.Node.Hostname}}", "SLOT": "{{.Task.Slot}}", "VERSION": "1"},
        "deploy": {
            "replicas": replicas,
            "placement": {"constraints": [f"node.hostname {on}"] if on else []},
            "update_config": {"monitor": "500ms"},
        },
        "x-meshswarm": own | ({"runtime": "process"} if is_process else {}),
        **({} if is_process else container),
        **more,
    }


@frozen
class Load:
    """The outcomes of requests."""

    answers: list[Any] = Factory(list)
    failures: list[str] = Factory(list)


@contextmanager
def load(requests: Sequence[Callable[[], Any]], per_s: float = 50) -> Iterator[Load]:
    """Make these requests in turn while the block runs. A slow one does not delay the next."""
    seen, is_over = Load(), threading.Event()

    def make(request: Callable[[], Any]) -> None:
        try:
            answer = request()
        except OSError as error:
            answer = {"error": repr(error)}
        if "error" in answer:
            seen.failures.append(f"{request}: {answer['error']}")
        else:
            seen.answers.append(answer)

    def keep_asking() -> None:
        clients = ThreadPoolExecutor(64)
        for request in itertools.islice(itertools.cycle(requests), MOST_REQUESTS):
            if is_over.wait(1 / per_s):
                break
            clients.submit(make, request)
        clients.shutdown(cancel_futures=True)

    asker = threading.Thread(target=keep_asking)
    asker.start()
    try:
        yield seen
    finally:
        is_over.set()
        asker.join()

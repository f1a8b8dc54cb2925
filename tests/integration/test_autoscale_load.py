"""Real processes follow their load: up by cpu, memory and a command, and down afterwards."""

from pathlib import Path

import pytest

from tests.support.dev import dev_cluster, until_serving

COMPOSE = """
services:
  busy:
    command:
      - sh
      - -c
      - |
        while [ $$MESHSWARM_SLOT = 1 ] && [ -e "$$BUSY" ]; do sleep 0.002; done
        exec sleep 1000
    environment: {{BUSY: {busy}}}
    stop_signal: SIGKILL
    x-meshswarm:
      runtime: process
      autoscale: {{max: 3, target: {{cpu: 1%}}, scale_down_after: 1s}}
  large:
    command: sleep 1000
    stop_signal: SIGKILL
    deploy: {{resources: {{reservations: {{memory: 6M}}}}}}
    x-meshswarm:
      runtime: process
      autoscale: {{max: 2, target: {{memory: 0.1%}}, scale_down_after: 1s}}
  queue:
    command: sleep 1000
    environment: {{QUEUE: {queue}}}
    stop_signal: SIGKILL
    x-meshswarm:
      runtime: process
      autoscale:
        max: 9
        scale_down_after: 1s
        target:
          command: {{run: [sh, -c, 'cat "$$QUEUE"'], per_replica: 10}}
"""


@pytest.mark.slow
def test_replicas_grow_under_load_and_shrink_afterwards(tmp_path: Path) -> None:
    busy, queue = tmp_path / "busy", tmp_path / "queue"
    busy.touch()
    queue.write_text("35\n")
    with dev_cluster(tmp_path, "--nodes", "2") as dev:
        dev.deploy(COMPOSE.format(busy=busy, queue=queue), "--detach")
        until_serving(dev, t_busy=range(2, 4), t_large=[2], t_queue=[4])
        busy.unlink()
        queue.write_text("0\n")
        dev.run("service", "autoscale", "t_large", "--memory", "100%")
        until_serving(dev, t_busy=[1], t_large=[1], t_queue=[1])

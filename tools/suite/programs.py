"""Install the programs from conda-forge, before several test processes need them at once."""

import sys

from tools import with_engine
from tools.rig import postgres, s3, sops

if __name__ == "__main__":
    with_engine.install_traefik()
    obstacles = [obstacle for one in (postgres, s3, sops) if (obstacle := one.install())]
    sys.exit("\n".join(f"error: {obstacle}" for obstacle in obstacles) or 0)

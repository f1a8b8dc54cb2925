"""Install the programs of tests, before several test processes need them at once."""

import sys

from tools import with_engine
from tools.rig import packages, postgres, s3, sops
from tools.rig.database_images import MARIADB_PACKAGES

if __name__ == "__main__":
    with_engine.install_traefik()
    for name in packages.VERSIONS:
        packages.from_conda(name)
    packages.from_debian("mariadb", MARIADB_PACKAGES)
    packages.from_debian("bind", packages.BIND)
    obstacles = [obstacle for program in (postgres, s3, sops) if (obstacle := program.install())]
    obstacles += filter(None, map(postgres.install, postgres.RELEASES))
    sys.exit("\n".join(f"error: {obstacle}" for obstacle in obstacles) or 0)

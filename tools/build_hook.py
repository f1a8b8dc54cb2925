"""Put the dashboard's front-end packages into the wheel. hatchling calls this, see pyproject."""

import runpy
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class FrontEndPackages(BuildHookInterface[Any]):
    """Without npm the build goes on, and only the terminal is missing. A wrong hash ends it."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Unpack the packages into the source tree, where an editable install finds them too."""
        root = Path(self.root)
        packages = runpy.run_path(str(root / "meshswarm/api/dashboard/packages.py"))
        try:
            packages["fetch_missing"]()
        except packages["NotFetched"] as error:
            self.app.display_warning(f"the dashboard will have no terminal: {error}")
        folder = packages["FOLDER"].relative_to(root)
        build_data["artifacts"] += [
            f"/{folder}/{package.folder}/" for package in packages["PACKAGES"]
        ]

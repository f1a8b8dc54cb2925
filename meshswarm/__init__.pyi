# For type checkers and editors. An import in `__init__.py` would make the core import a front end.
from meshswarm.sdk.public import *  # noqa: F403

__version__: str

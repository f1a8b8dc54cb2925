"""Write objects as YAML that readers of versions 1.1 and 1.2 understand in the same way."""

import re
from typing import TextIO

import yaml


class _Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]
    """Writes every value in place, without anchors, as fast as the library can."""

    def ignore_aliases(self, data: object) -> bool:
        return True


# These texts are numbers in YAML 1.2 only. The library knows 1.1, and would not quote them.
_Dumper.add_implicit_resolver(
    "tag:yaml.org,2002:float",
    re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?$|0o[0-7]+$"),
    list("-+.0123456789"),
)


def write_yaml(document: object, stream: TextIO, *, is_unicode: bool) -> None:
    """Write one document, with its keys in their present order."""
    yaml.dump(
        document,
        stream,
        Dumper=_Dumper,
        default_flow_style=False,
        sort_keys=False,
        allow_unicode=is_unicode,
    )

"""YAML that commands print."""

import io

import pytest
import yaml
from ruamel.yaml import YAML

from meshswarm.cli.terminal.yaml_documents import write_yaml

TEXTS = ["1e3", "0o17", "017", "yes", "null", "~", "12", "1.5", "1:30", "0x1F", "2026-12-18", "<<"]
TEXTS += ["", " a", "a: b", "a #b", "- a", "*a", "&a", "!a", "%a", "@a", "two\nlines\n", "ü", ".5"]


@pytest.mark.parametrize("read", [yaml.safe_load, YAML(typ="safe", pure=True).load])
def test_a_text_stays_a_text_in_both_versions_of_yaml(read):
    document = {"texts": TEXTS, "values": [1, 1.5, True, None, [], {}], **dict.fromkeys(TEXTS, 1)}
    stream = io.StringIO()
    write_yaml(document, stream, is_unicode=True)
    assert read(stream.getvalue()) == document


def test_a_shared_value_is_written_where_it_belongs():
    shared = {"a": [1]}
    stream = io.StringIO()
    write_yaml({"x": shared, "y": shared}, stream, is_unicode=True)
    assert stream.getvalue() == "x:\n  a:\n  - 1\ny:\n  a:\n  - 1\n"

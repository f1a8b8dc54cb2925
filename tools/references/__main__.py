"""Write the references of the manual anew: `python3 tools/run.py references`."""

from meshswarm.cli.lazy import OUTLINE
from tools.references import outline
from tools.references.pages import GENERATED, renewed

OUTLINE.write_text(outline.text(), encoding="utf-8")
for page in GENERATED:
    page.write_text(renewed(page), encoding="utf-8")

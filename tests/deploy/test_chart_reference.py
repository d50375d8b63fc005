"""The chart's reference describes every value. UPDATE_REFERENCES=1 rewrites it from values.yaml."""

import json
import os
import re
from collections.abc import Iterator

import pytest
from manifests import CHART, ROOT, Object, run, tool

PAGE = ROOT / "docs/reference/chart-values.md"


@pytest.fixture(scope="module")
def generated() -> str:
    """The page, without the values that have no comment."""
    text = run(
        tool("helm-docs"),
        f"--chart-search-root={CHART}",
        "--template-files=../chart-values.md.gotmpl",
        "--sort-values-order=file",
        "--ignore-non-descriptions",
        "--dry-run",
    )
    # helm-docs exits with 0 after an error in the template.
    assert text.startswith("# Helm chart values"), "helm-docs could not render its template"
    return text.rstrip() + "\n"


def value_names(schema: Object, prefix: str = "") -> Iterator[str]:
    for key, child in schema["properties"].items():
        name = prefix + key
        # The sections of `config` are in the reference of the nodes' configuration.
        if "properties" in child and name != "config":
            yield from value_names(child, f"{name}.")
        else:
            yield name


def test_every_value_has_a_comment(generated: str) -> None:
    schema = json.loads((CHART / "values.schema.json").read_text())
    # Helm passes `global` to every subchart.
    accepted = set(value_names(schema)) - {"global"}
    described = set(re.findall(r"^- \*\*`([\w.]+)`", generated, re.MULTILINE))
    assert described == accepted, "each value needs a comment in values.yaml that starts with `# -- `"


def test_the_page_is_current(generated: str) -> None:
    if os.environ.get("UPDATE_REFERENCES"):
        PAGE.write_text(generated)
    assert PAGE.read_text() == generated, "the page is stale; run `make references`"

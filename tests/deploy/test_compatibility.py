"""Values that were written for the chart of an earlier release keep their effect."""

import json
import re
from pathlib import Path

import pytest
import yaml
from manifests import CHART, RESTORE, Object, named, parse, render, run, tool

RELEASED = Path(__file__).parent / "compatibility"
MARKER = re.compile(r"my-[a-z-]+")


@pytest.mark.parametrize("installation", parse((RELEASED / "values-0.3.0.yaml").read_text()))
def test_released_values_reach_the_manifests(installation: Object) -> None:
    objects = render(installation["values"])
    rendered = json.dumps(objects)
    assert set(installation["kinds"]) <= {item["kind"] for item in objects}
    assert set(MARKER.findall(json.dumps(installation["values"]))) <= set(MARKER.findall(rendered))
    assert [text for text in installation["texts"] if text not in rendered] == []


@pytest.mark.parametrize("release", ["0.2.0", "0.3.0"])
def test_the_values_of_an_earlier_release_are_enough(release: str, tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` replaces the chart's defaults with the release's."""
    old = (RELEASED / f"defaults-{release}.yaml").read_text()
    run("cp", "-R", CHART, tmp_path / "chart")
    (tmp_path / "chart/values.yaml").write_text(old)
    gateway = {"enabled": True, "openRegistration": True}
    values = {"gateway": gateway, **RESTORE, "backup": {"enabled": True, "location": "s3://bucket/a"}}
    values["probe"] = {"enabled": True, "url": "https://link.invalid", "origin": "https://app.invalid"}
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    for flags in ([], ["--is-upgrade"]):
        objects = parse(run(tool("helm"), "template", tmp_path / "chart", "-f", tmp_path / "values.yaml", *flags))
        assert bool(named(objects, "ClusterRole")) == (not flags)

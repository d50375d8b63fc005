"""The chart's probe. test_commands.py runs its container."""

import pytest
import yaml
from manifests import CHART, EVERYTHING, CommandError, Object, named, pod_spec, render

TARGET = {"enabled": True, "url": "https://link.invalid", "origin": "https://app.invalid"}


def test_the_probe_is_opt_in_scraped_and_has_a_certificate_of_its_own() -> None:
    assert "kindred-probe" not in named(render(), "Deployment")
    objects = render(EVERYTHING)
    spec = pod_spec(objects, "kindred-probe")
    assert {volume["name"] for volume in spec["volumes"]} == {"probe", "ca-bundle", "tls"}
    assert spec["volumes"][0]["secret"]["secretName"] == "kindred-probe-tls"
    [container] = spec["containers"]
    assert {"--url=https://link.invalid", "--oauth-param=scope=a b"} <= set(container["args"])
    assert any(argument.startswith("--address=") for argument in container["args"])
    labels = named(objects, "Deployment")["kindred-probe"]["spec"]["template"]["metadata"]["labels"]
    assert named(objects, "PodMonitor")["kindred"]["spec"]["selector"]["matchLabels"].items() <= labels.items()
    [rule] = named(objects, "NetworkPolicy")["kindred-probe"]["spec"]["ingress"]
    assert container["ports"] == [{"name": "operations", "containerPort": rule["ports"][0]["port"]}]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"probe": TARGET | {"url": ""}}, "needs probe.url"),
        ({"probe": TARGET | {"origin": ""}}, "needs probe.origin"),
        ({"probe": TARGET | {"login": "oauth"}}, "needs probe.oauth.tokenUrl"),
        ({"probe": TARGET | {"oauth": {"clientId": "a"}}}, "needs probe.login=oauth"),
        ({"probe": TARGET, "gateway": EVERYTHING["gateway"]}, "set probe.login"),
    ],
)
def test_a_probe_that_could_only_fail_is_refused(values: Object, message: str) -> None:
    with pytest.raises(CommandError, match=message):
        render(values)


def test_the_defaults_page_within_two_minutes_of_a_hang() -> None:
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    groups = yaml.safe_load((CHART / "files/alerts.yaml").read_text())["groups"]
    [group] = [group for group in groups if group["name"] == "kindred-probe"]
    probe = values["probe"]
    alertmanager_group_wait = "30s"
    delays = [probe["interval"], probe["timeout"], probe["timeout"], values["monitoring"]["interval"]]
    delays += [group["interval"], alertmanager_group_wait]
    assert sum(int(delay.removesuffix("s")) for delay in delays) < 120

"""The chart renders valid objects from good values, and refuses bad ones."""

import json
import re
from pathlib import Path

import pytest
import yaml
from manifests import (
    CHART,
    EVERYTHING,
    PROFILES,
    RESTORE,
    ROLE_SECRETS,
    TLS_SOURCES,
    CommandError,
    Object,
    configurations,
    containers,
    installed,
    kustomize,
    named,
    pod_spec,
    pod_templates,
    render,
    run,
    secret_data,
    tool,
)

CUSTOM_KINDS = {"Certificate", "HTTPRoute", "PodMonitor", "PrometheusRule"}


@pytest.fixture(scope="module")
def variants() -> dict[str, list[Object]]:
    return {
        **{profile: render(profile=profile) for profile in PROFILES},
        **{source: render({**EVERYTHING, "tls": tls}) for source, tls in TLS_SOURCES.items()},
        "restore": render(RESTORE),
        "drill": render(RESTORE, profile="drill"),
        "claim": render({"backup": {"location": "/backups", "existingClaim": "nfs", "sharedClaim": True}}),
        "kustomize": kustomize("client", "zone-lookup"),
        "shared-certificate": kustomize("shared-certificate"),
    }


@pytest.mark.parametrize("profile", PROFILES)
def test_profile_passes_helm_lint(profile: str) -> None:
    values = ["--values", str(CHART / f"profiles/{profile}.yaml"), "--set=backup.location=s3://bucket/a"]
    output = run(tool("helm"), "lint", "--strict", CHART, *values)
    assert "0 chart(s) failed" in output


def test_objects_match_the_kubernetes_schemas(variants: dict[str, list[Object]], tmp_path: Path) -> None:
    objects = [item for variant in variants.values() for item in variant if item["kind"] not in CUSTOM_KINDS]
    # Validation is slow, and most objects are the same in every variant.
    distinct = {json.dumps({**item, "data": None}, sort_keys=True): item for item in objects}
    (tmp_path / "all.yaml").write_text(yaml.safe_dump_all(distinct.values()))
    output = run(tool("kubernetes-validate"), "--strict", "--kubernetes-version=1.34", tmp_path / "all.yaml")
    assert output.count("passed") == len(distinct), output


def test_only_nodes_match_the_nodes_selector(variants: dict[str, list[Object]]) -> None:
    for variant in variants.values():
        labels = {name: template["metadata"]["labels"] for name, template in pod_templates(variant)}
        matching = [name for name in labels if labels[name]["app.kubernetes.io/name"] == "kindred"]
        assert matching == list(named(variant, "StatefulSet"))


def test_every_mount_and_service_account_exists(variants: dict[str, list[Object]]) -> None:
    for variant in variants.values():
        for _, template in pod_templates(variant):
            spec = template["spec"]
            mounted = {mount["name"] for container in containers(spec) for mount in container["volumeMounts"]}
            assert mounted - {"data"} == {volume["name"] for volume in spec["volumes"]}
            assert spec.get("serviceAccountName") in {None, *named(variant, "ServiceAccount")}


def test_no_probe_restarts_a_pod_that_waits(variants: dict[str, list[Object]]) -> None:
    specs = [template["spec"] for variant in variants.values() for _, template in pod_templates(variant)]
    probed = [container for spec in specs for container in containers(spec) if "livenessProbe" in container]
    paths = {container[probe]["httpGet"]["path"] for container in probed for probe in ("startupProbe", "livenessProbe")}
    assert paths == {"/livez"}


@pytest.mark.parametrize("variant", ["helm", "restore"])
def test_private_keys_reach_only_their_own_pods(variants: dict[str, list[Object]], variant: str) -> None:
    objects = variants[variant]
    secrets = {name: secret_data(secret) for name, secret in named(objects, "Secret").items()}
    for name, template in pod_templates(objects):
        mounted = [volume["secret"]["secretName"] for volume in template["spec"]["volumes"] if "secret" in volume]
        visible = b"".join(value for secret in mounted for value in secrets.get(secret, {}).values())
        roles = {"kindred": "node", "kindred-gateway": "gateway", "kindred-sidecar-example": "gateway"}
        found = [secret for secret, data in secrets.items() if "tls.key" in data and data["tls.key"] in visible]
        role = "probe" if name == "kindred-probe" else roles.get(name, "operator")
        assert found == [f"kindred-{role}-tls"], name
        assert ("kindred-keys" in mounted) == (name == "kindred")


@pytest.mark.parametrize("variant", ["perPod", "kustomize"])
def test_a_node_mounts_only_its_own_files_of_a_common_secret(variants: dict[str, list[Object]], variant: str) -> None:
    mounts = pod_spec(variants[variant], "kindred")["containers"][0]["volumeMounts"]
    files = {mount.get("subPath") or mount.get("subPathExpr") for mount in mounts if mount["name"] == "tls"}
    assert files == {"ca.pem", "$(KINDRED_NODE__NAME).pem", "$(KINDRED_NODE__NAME).key"}


def test_spiffe_roles_follow_the_service_accounts(variants: dict[str, list[Object]]) -> None:
    objects = variants["csiDriverSpiffe"]
    roles = configurations(objects)[0]["tls"]["roles"]
    for pod, role in [("", "node"), ("-gateway", "gateway"), ("-client", "operator"), ("-backup", "operator")]:
        account = pod_spec(objects, f"kindred{pod}")["serviceAccountName"]
        assert [name for name in roles if f"spiffe://cluster.local/ns/kindred/sa/{account}" in roles[name]] == [role]


def test_monitoring_objects_carry_the_files_unchanged(variants: dict[str, list[Object]]) -> None:
    objects = variants["helm"]
    rule = named(objects, "PrometheusRule")["kindred"]
    assert rule["spec"] == yaml.safe_load((CHART / "files/alerts.yaml").read_text())
    assert rule["metadata"]["labels"]["release"] == "prometheus"
    dashboard = named(objects, "ConfigMap")["kindred-dashboard"]["data"]["kindred.json"]
    assert json.loads(dashboard) == json.loads((CHART / "files/dashboard.json").read_text())


def test_links_lead_to_the_configured_repository() -> None:
    text = json.dumps(render({"monitoring": {"prometheusRule": True, "sourceUrl": "https://git.test/main/"}}))
    assert "https://git.test/main/docs/how-to/runbook.md#" in text
    assert "example.invalid" not in text


def test_monitoring_objects_appear_only_with_their_operator() -> None:
    assert not CUSTOM_KINDS & {item["kind"] for item in render()}
    flags = [f"--api-versions=monitoring.coreos.com/v1/{kind}" for kind in ("PodMonitor", "PrometheusRule")]
    assert {"PodMonitor", "PrometheusRule"} <= {item["kind"] for item in render(flags=flags)}
    assert not named(render({"monitoring": {"podMonitor": False}}, flags=flags), "PodMonitor")


def test_regions_share_peers_keys_and_ca_and_bootstrap_once() -> None:
    with pytest.raises(CommandError, match="install (or upgrade )?the first region first"):
        render({"region": "us"}, profile="several-regions")
    live: list[Object] = []
    for region in ("eu", "us", "ap"):
        objects = render({"region": region}, profile="several-regions", release=region, live=live)
        live += installed(objects, region)
    assert len({(item["kind"], item["metadata"]["name"]) for item in live}) == len(live)
    files = configurations(live)
    assert [file.pop("node")["region"] for file in files] == ["eu", "us", "ap"]
    assert files[0] == files[1] == files[2]
    assert list(named(live, "Job")) == ["kindred-ap-init-1"]
    assert len({item["data"]["ca.crt"] for item in live if "ca.crt" in item.get("data", {})}) == 1


def test_text_in_values_stays_text() -> None:
    text = 'a"b\\c\n[tls] # {{ x }}: <é>\x85  key: value'
    objects = render({"config": {"telemetry": {"log": text}}, "otel": {"env": {"OTEL_SERVICE_NAME": text}}})
    configuration = configurations(objects)[0]
    assert configuration["telemetry"]["log"] == text
    assert {"name": "OTEL_SERVICE_NAME", "value": text} in pod_spec(objects, "kindred")["containers"][0]["env"]


@pytest.mark.parametrize("tag", ["1234567", "0123456", "1.10"])
def test_an_image_tag_of_digits_is_kept(tag: str) -> None:
    objects = render(flags=[f"--set=image.tag={tag}"])
    assert pod_spec(objects, "kindred")["containers"][0]["image"] == f"kindred:{tag}"


def test_the_image_comes_from_its_repository() -> None:
    objects = render({"image": {"repository": "registry/server", "tag": "a"}})
    assert pod_spec(objects, "kindred")["containers"][0]["image"] == "registry/server:a"


def test_an_image_tag_that_a_file_gives_as_a_number_is_kept() -> None:
    objects = render({"image": {"tag": 1234567}})
    assert pod_spec(objects, "kindred")["containers"][0]["image"] == "kindred:1234567"


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({"replica": 5}, "replica"),
        ({"replicas": 0}, "/replicas"),
        ({"replicas": "three"}, "/replicas"),
        ({"region": "EU West"}, "/region"),
        ({"regions": [{"name": "eu"}]}, "must be one of regions"),
        ({"regions": [{"name": "main"}, {"name": "main"}]}, "twice"),
        ({"regions": [{"name": "main", "replicas": 2}]}, "same list of nodes"),
        ({"regions": [{"name": "main"}, {"name": "us", "replicas": 256}]}, "at most 256"),
        ({"config": {"testing": {"points": True}}}, "testing"),
        ({"config": {"tls": {"mode": "plaintext"}}}, "tls"),
        ({"nodes": {"storage": {"size": "20"}}}, "/nodes/storage/size"),
        ({"tls": {"source": "none"}}, "/tls/source"),
        ({"tls": {"source": "secrets"}}, "set tls.secrets."),
        ({**EVERYTHING, "tls": {"source": "secrets", "secrets": {**ROLE_SECRETS, "probe": ""}}}, "tls.secrets.probe"),
        ({"tls": {"source": "certManager"}}, "issuerRef.name"),
        ({"tls": {"helm": {"issuingCA": 2}}}, "must contain"),
        ({"gateway": {"enabled": True}}, "either gateway.jwt"),
        ({"gateway": {"enabled": True, "jwt": {"issuer": "a"}}}, "either gateway.jwt"),
        ({"gateway": {**EVERYTHING["gateway"], "openRegistration": True}}, "either gateway.jwt"),
        ({"gateway": {**EVERYTHING["gateway"], "ingress": {"enabled": True}}}, "gateway.ingress.hosts"),
        ({"gateway": {**EVERYTHING["gateway"], "httpRoute": {"enabled": True}}}, "gateway.httpRoute.parentRefs"),
        *(
            ({"gateway": {**EVERYTHING["gateway"], "trustedProxies": [], other: {"enabled": False}}}, "does not trust")
            for other in ("ingress", "httpRoute")
        ),
        ({"gateway": {**EVERYTHING["gateway"], "links": {"appName": "Chat"}}}, "need gateway.links.url"),
        ({"gateway": {"enabled": True, "openRegistration": True, "locationHeader": "X-City"}}, "only from a proxy"),
        ({"gateway": {"links": {"appleApps": ["com.example.app"]}}}, "/gateway/links/appleApps"),
        ({"gateway": {"publicUrl": ["link.invalid"]}}, "/gateway/publicUrl"),
        ({"backend": {"plaintext": True, "tlsSecret": "a"}}, "contradict"),
        ({"backend": {"changesPerDay": 0}}, "/backend/changesPerDay"),
        ({"webhooks": {"app": {"url": "https://app.invalid"}}}, "existingSecret"),
        ({"webhooks": {"a.b]": EVERYTHING["webhooks"]["app"]}}, "a.b]"),
        ({"otel": {"env": {"ENDPOINT": "a"}}}, "ENDPOINT"),
    ],
)
def test_bad_values_are_refused_with_their_cause(values: Object, cause: str) -> None:
    with pytest.raises(CommandError, match=re.escape(cause)):
        render(values)

"""How the manifests meet the rest of a cluster: controllers, zones, GitOps tools, proxies and cloud identities."""

import pytest
from manifests import (
    EVERYTHING,
    NEW_NAMESPACE,
    RESTORE,
    Object,
    containers,
    first_backup,
    installed,
    kustomize,
    named,
    pod_spec,
    pod_templates,
    render,
    upgrade,
)

GATEWAY: Object = {"gateway": {"enabled": True, "openRegistration": True}}


def variables(container: Object) -> Object:
    return {variable["name"]: variable.get("value") or variable["valueFrom"] for variable in container.get("env", [])}


def looks_up_zone(objects: list[Object]) -> bool:
    """Checks that the variable, the token and the role come together."""
    spec = pod_spec(objects, "kindred")
    machine = variables(spec["containers"][0]).get("KINDRED_KUBERNETES_NODE")
    roles, bindings = named(objects, "ClusterRole"), list(named(objects, "ClusterRoleBinding").values())
    assert bool(machine) == spec["automountServiceAccountToken"] == bool(roles) == bool(bindings)
    for binding in bindings:
        assert machine == {"fieldRef": {"fieldPath": "spec.nodeName"}}
        assert roles[binding["roleRef"]["name"]]["rules"] == [
            {"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}
        ]
        account = {"kind": "ServiceAccount", "name": spec["serviceAccountName"], "namespace": "kindred"}
        assert binding["subjects"] == [account]
    return bool(machine)


@pytest.fixture(scope="module")
def everything() -> list[Object]:
    return render(EVERYTHING)


def test_pod_deletions_are_checked_against_the_statefulset(everything: list[Object]) -> None:
    for objects in (everything, kustomize()):
        policies, bindings = (named(objects, f"ValidatingAdmissionPolicy{suffix}") for suffix in ("", "Binding"))
        [name] = [name for name in policies if name.endswith("update-guard")]
        assert policies[name]["spec"]["paramKind"]["kind"] == "StatefulSet"
        reference = bindings[name]["spec"]["paramRef"]
        labels = named(objects, "StatefulSet")["kindred"]["metadata"]["labels"]
        assert reference["selector"]["matchLabels"].items() <= labels.items()
        assert reference["parameterNotFoundAction"] == "Allow"


def test_a_new_installation_looks_up_zones(everything: list[Object]) -> None:
    assert looks_up_zone(everything)
    assert looks_up_zone(kustomize("zone-lookup"))
    assert not looks_up_zone(kustomize())
    assert not looks_up_zone(render({"nodes": {"env": {"KINDRED_NODE__ZONE": "a"}}}))
    with_token = [name for name, pod in pod_templates(everything) if pod["spec"]["automountServiceAccountToken"]]
    assert with_token == ["kindred"]


def test_an_upgrade_keeps_the_zone_lookup_as_it_is(everything: list[Object]) -> None:
    assert looks_up_zone(upgrade(installed(everything)))
    without = installed(render({"nodes": {"zoneLookup": False}}))
    assert not looks_up_zone(without)
    assert not looks_up_zone(upgrade(without))
    assert looks_up_zone(upgrade(without, {"nodes": {"zoneLookup": True}}))


def test_the_chart_installs_without_cluster_scoped_objects() -> None:
    assert all("namespace" in item["metadata"] for item in render({"scaleGuard": {"enabled": False}}))


def test_a_second_rendering_cannot_replace_a_secret() -> None:
    first, second = (named(render(GATEWAY), "Secret") for _ in range(2))
    assert len(first) == 6
    for name, secret in first.items():
        # Kubernetes refuses to change a Secret's type.
        assert secret.get("immutable") or secret["type"] != second[name]["type"], name


def test_helm_keeps_the_type_of_each_secret() -> None:
    def types(objects: list[Object]) -> dict[str, str]:
        return {name: secret.get("type", "Opaque") for name, secret in named(objects, "Secret").items()}

    by_helm = render(GATEWAY, live=NEW_NAMESPACE)
    assert set(types(by_helm).values()) == {"kubernetes.io/tls", "Opaque"}
    for objects in (by_helm, render(GATEWAY)):
        assert types(upgrade(installed(objects), GATEWAY)) == types(objects)


def test_routes_carry_streams_for_every_host(everything: list[Object]) -> None:
    ingress, route = (named(everything, kind)["kindred-gateway"] for kind in ("Ingress", "HTTPRoute"))
    [port] = named(everything, "Service")["kindred-gateway"]["spec"]["ports"]
    assert [rule["host"] for rule in ingress["spec"]["rules"]] == ["a.invalid", "b.invalid"]
    for rule in ingress["spec"]["rules"]:
        assert rule["http"]["paths"][0]["backend"]["service"]["port"] == {"name": port["name"]}
    nginx = {key.split("/")[1]: value for key, value in ingress["metadata"]["annotations"].items()}
    assert (nginx["proxy-buffering"], nginx["backend-protocol"]) == ("off", "HTTPS")
    assert int(nginx["proxy-read-timeout"]) > 60
    assert route["spec"]["hostnames"] == ["a.invalid", "b.invalid"]
    backend = {"name": "kindred-gateway", "port": port["port"]}
    assert route["spec"]["rules"] == [{"backendRefs": [backend], "timeouts": {"request": "0s"}}]


def test_envoy_gateway_may_hold_a_request_for_every_stream_of_the_gateways(everything: list[Object]) -> None:
    assert not named(everything, "BackendTrafficPolicy")
    route = {**EVERYTHING["gateway"]["httpRoute"], "envoyPolicy": True}
    objects = render({"gateway": {**GATEWAY["gateway"], "httpRoute": route, "trustedProxies": ["10.0.0.0/8"]}})
    policy = named(objects, "BackendTrafficPolicy")["kindred-gateway"]["spec"]
    [target] = policy["targetRefs"]
    assert target["name"] in named(objects, target["kind"])
    streams = 262_144 * named(objects, "Deployment")["kindred-gateway"]["spec"]["replicas"]
    assert min(policy["circuitBreaker"][limit] for limit in ("maxConnections", "maxParallelRequests")) >= streams


@pytest.mark.parametrize(
    ("values", "flag"),
    [
        ({}, "--require-dpop"),
        # A copy of the last release's values.yaml has this.
        ({"requireDpop": False}, "--require-dpop"),
        ({"allowBearerTokens": True}, "--allow-bearer-tokens"),
    ],
)
def test_only_the_named_opt_out_allows_bearer_tokens(values: Object, flag: str) -> None:
    objects = render({"gateway": GATEWAY["gateway"] | values})
    arguments = pod_spec(objects, "kindred-gateway")["containers"][0]["args"]
    assert {"--require-dpop", "--allow-bearer-tokens"} & set(arguments) == {flag}


@pytest.mark.parametrize("value", ["https://a.invalid,https://b.invalid", ["https://a.invalid", "https://b.invalid"]])
def test_issuers_audiences_and_urls_are_a_string_or_a_list(value: str | list[str]) -> None:
    jwt = {"issuer": value, "audience": value, "jwks": "https://id.invalid/keys"}
    objects = render({"gateway": {"enabled": True, "jwt": jwt, "publicUrl": value}})
    arguments = pod_spec(objects, "kindred-gateway")["containers"][0]["args"]
    for flag in ("jwt-issuer", "jwt-audience", "public-url"):
        assert f"--{flag}=https://a.invalid,https://b.invalid" in arguments


def test_private_cas_reach_the_gateway_and_every_client_of_the_bucket() -> None:
    objects = render({**EVERYTHING, **RESTORE, "backup": EVERYTHING["backup"]})
    trusting: dict[str, set[str]] = {"SSL_CERT_FILE": set(), "AWS_CA_BUNDLE": set()}
    for _, template in pod_templates(objects):
        volumes = {volume["name"]: volume for volume in template["spec"]["volumes"]}
        for container in containers(template["spec"]):
            found = variables(container)
            for variable in trusting.keys() & found.keys():
                [mount] = [it for it in container["volumeMounts"] if found[variable] == f"{it['mountPath']}/roots.pem"]
                assert volumes[mount["name"]]["configMap"]["name"] == "private"
                assert variable == "AWS_CA_BUNDLE" or found["SSL_CERT_DIR"] == "/etc/ssl/certs"
                trusting[variable].add(container["name"])
    assert trusting["SSL_CERT_FILE"] == {"gateway", "probe"}
    assert trusting["AWS_CA_BUNDLE"] == {"kindred", "save", "verify", "restore"}


@pytest.mark.parametrize(
    ("pod", "prefix"), [("kindred-gateway", "KINDRED_GATEWAY_STATE_FILE="), ("kindred-sidecar-example", "--file=")]
)
def test_a_verifiers_state_outlives_its_container(everything: list[Object], pod: str, prefix: str) -> None:
    spec = pod_spec(everything, pod)
    container = containers(spec)[0]
    settings = [*container["args"], *(f"{name}={value}" for name, value in variables(container).items())]
    [directory] = [it.removeprefix(prefix).rpartition("/")[0] for it in settings if it.startswith(prefix)]
    [mount] = [mount for mount in container["volumeMounts"] if mount["mountPath"] == directory]
    assert mount.keys() == {"name", "mountPath"}, "the process needs a writable directory"
    assert {"name": mount["name"], "emptyDir": {}} in spec["volumes"], "each pod needs its own file"


def test_extra_volumes_reach_their_containers() -> None:
    values: Object = {**RESTORE, **GATEWAY, "backup": {"enabled": True, "location": "s3://bucket/a"}}
    for part in ("nodes", "gateway", "backup", "tools"):
        volume, mount = {"name": f"extra-{part}", "emptyDir": {}}, {"name": f"extra-{part}", "mountPath": f"/{part}"}
        values[part] = {**values.get(part, {}), "extraVolumes": [volume], "extraVolumeMounts": [mount]}
    found = {}
    for name, template in pod_templates(render(values)):
        volumes = {volume["name"] for volume in template["spec"]["volumes"]}
        for container in containers(template["spec"]):
            extra = [mount["name"] for mount in container["volumeMounts"] if mount["name"].startswith("extra-")]
            assert set(extra) <= volumes
            found[name, container["name"]] = [volume.removeprefix("extra-") for volume in extra]
    assert found["kindred", "kindred"] == found["kindred", "restore"] == ["nodes", "backup"]
    assert found["kindred-backup", "save"] == found["kindred-backup", "verify"] == ["backup"]
    assert found["kindred-gateway", "gateway"] == ["gateway"]
    assert found["kindred-client", "kindred"] == ["tools"]


@pytest.mark.parametrize("restores", [True, False])
def test_nodes_backups_and_restores_have_the_workload_identity(restores: bool) -> None:
    identity = {key: {"cloud": "role"} for key in ("serviceAccountAnnotations", "podLabels", "podAnnotations")}
    backup = {"enabled": True, "location": "s3://bucket/a", **identity}
    objects = render({**(RESTORE if restores else {}), "backup": backup})
    for name, template in pod_templates(objects):
        account = named(objects, "ServiceAccount")[template["spec"]["serviceAccountName"]]
        places = [(account, "annotations"), (template, "labels"), (template, "annotations")]
        has_identity = {"cloud" in item["metadata"].get(key, {}) for item, key in places}
        assert has_identity == {name in ("kindred", "kindred-backup", first_backup(objects))}, name

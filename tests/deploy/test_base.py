"""The kustomize base agrees with the chart, and keeps the names and fields that an installation cannot change."""

import pytest
from manifests import Object, configurations, kustomize, named, pod_spec, render


@pytest.fixture(scope="module")
def base() -> list[Object]:
    return kustomize("client", "zone-lookup")


@pytest.fixture(scope="module")
def chart() -> list[Object]:
    return render()


def without(item: Object, *keys: str) -> Object:
    return {key: value for key, value in item.items() if key not in keys}


def test_immutable_fields_are_those_of_the_first_release(base: list[Object], chart: list[Object]) -> None:
    labels = {"app.kubernetes.io/name": "kindred", "app.kubernetes.io/part-of": "kindred"}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
    for objects in (base, chart):
        spec = named(objects, "StatefulSet")["kindred"]["spec"]
        assert without(spec, "template", "persistentVolumeClaimRetentionPolicy") == {
            "serviceName": "kindred-nodes",
            "replicas": 3,
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "volumeClaimTemplates": [{"metadata": {"name": "data", "labels": labels}, "spec": claim}],
        }


def test_the_base_uses_the_secrets_of_the_first_release(base: list[Object]) -> None:
    spec = pod_spec(base, "kindred")
    secrets = {volume["name"]: volume["secret"]["secretName"] for volume in spec["volumes"] if "secret" in volume}
    assert secrets == {"keys": "kindred-keys", "tls": "kindred-tls"}


def test_services_budget_and_scale_guard_are_the_same(base: list[Object], chart: list[Object]) -> None:
    for kind in ("Service", "PodDisruptionBudget", "ValidatingAdmissionPolicy"):
        specs = [[without(item["spec"], "type") for item in named(objects, kind).values()] for objects in (base, chart)]
        assert specs[0] == specs[1] != []


def test_node_pods_are_the_same_except_for_their_files(base: list[Object], chart: list[Object]) -> None:
    def common(objects: list[Object]) -> Object:
        spec = pod_spec(objects, "kindred")
        [container] = spec["containers"]
        container = without(container, "args", "volumeMounts", "imagePullPolicy", "terminationMessagePolicy")
        container["env"] = {it["name"]: it for it in container["env"] if "TLS" not in it["name"]}
        return {**without(spec, "volumes", "serviceAccountName", "enableServiceLinks"), "containers": container}

    assert common(base) == common(chart)


def test_configurations_are_the_same_except_for_tls(base: list[Object], chart: list[Object]) -> None:
    def common(objects: list[Object]) -> Object:
        configuration = without(configurations(objects)[0], "tls")
        return {**configuration, "cluster": {"shards_per_region": 1} | configuration["cluster"]}

    assert common(base) == common(chart)


def test_helm_can_adopt_the_client(base: list[Object], chart: list[Object]) -> None:
    selectors = [named(objects, "Deployment")["kindred-client"]["spec"]["selector"] for objects in (base, chart)]
    assert selectors[0] == selectors[1]

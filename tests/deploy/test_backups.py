"""What the chart renders for backups, the log archive, restores and drills, and which values it refuses."""

import re

import pytest
from manifests import (
    CHART,
    EVERYTHING,
    NEW_NAMESPACE,
    RESTORE,
    CommandError,
    Object,
    containers,
    first_backup,
    hooks,
    installed,
    named,
    pod_spec,
    pod_templates,
    recovery_pod,
    render,
    run,
    tool,
    upgrade,
)
from test_oidc import OIDC
from test_oidc import VALUES as PROVIDER

BUCKET: Object = {"location": "s3://bucket/a", "credentialsSecret": "s3", "env": {"AWS_REGION": "x"}}
CLAIM: Object = {"location": "/backups/kindred", "existingClaim": "nfs"}
REGIONS: Object = {"regions": [{"name": "main"}, {"name": "us"}], "keys": {"existingSecret": "keys"}}
DRILL: Object = {**RESTORE, "replicas": 1, "restore": {**RESTORE["restore"], "drill": True}}


def claim(mode: str) -> Object:
    return {"kind": "PersistentVolumeClaim", "metadata": {"name": "nfs"}, "spec": {"accessModes": [mode]}}


def mounts(container: Object) -> dict[str, str]:
    return {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}


def has_bucket(container: Object) -> bool:
    has_credentials = {"secretRef": {"name": "s3"}} in container.get("envFrom", [])
    assert has_credentials == ({"name": "AWS_REGION", "value": "x"} in container.get("env", []))
    return has_credentials


@pytest.mark.parametrize("profile", [None, "one-region", "several-regions"])
def test_production_needs_a_location_or_a_refusal(profile: str | None) -> None:
    values = [f"--values={CHART}/profiles/{profile}.yaml"] * bool(profile)
    with pytest.raises(CommandError, match="decline backups with backup.location=none"):
        run(tool("helm"), "template", CHART, *values)
    assert "CronJob" not in run(tool("helm"), "template", CHART, *values, "--set=backup.location=none")
    assert "CronJob" in run(tool("helm"), "template", CHART, *values, "--set=backup.location=s3://bucket/a")


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        # A copy of the last release's values.yaml has these.
        ({"backup": {"enabled": False, "location": ""}}, "backup.location is not set"),
        ({"backup": {**BUCKET, "enabled": False}}, "no other region's release can save"),
        ({"backup": {"enabled": True}}, "need backup.location"),
        ({"backup": {"location": "/backups"}}, "existingClaim"),
        ({"backup": {"location": "/tmp"}}, "/backup/location"),
        ({"backup": {"schedule": "hourly"}}, "/backup/schedule"),
        ({"backup": CLAIM}, "Helm cannot see that claim"),
        ({"backup": {**CLAIM, "existingClaim": "data-kindred-0", "sharedClaim": True}}, "holds a node's data"),
        ({**PROVIDER, **REGIONS, "backup": {**BUCKET, "enabled": False}}, "only this release can back up"),
        ({**RESTORE, "backup": {}}, "need backup.location"),
        ({**RESTORE, "keys": {}}, "original key file"),
        ({**RESTORE, "restore": {"enabled": True}}, "restore.acceptLoss"),
        ({**RESTORE, "restore": {**RESTORE["restore"], "nodes": ["kindred-9"]}}, "not a pod of this cluster"),
        ({**RESTORE, "restore": {**RESTORE["restore"], "archive": "/a", "withoutArchive": True}}, "only one of them"),
        ({**DRILL, "replicas": 3}, "restores onto one node"),
        ({**DRILL, "restore": {"drill": True}}, "restores onto one node"),
        ({**DRILL, **PROVIDER}, "must not take your users' requests"),
        ({**DRILL, "service": {"type": "LoadBalancer"}}, "must not take your users' requests"),
    ],
)
def test_bad_values_are_refused_with_their_cause(values: Object, cause: str) -> None:
    with pytest.raises(CommandError, match=re.escape(cause)):
        render(values)


def test_the_first_backup_runs_at_once_and_again_for_another_location() -> None:
    objects = render({"backup": BUCKET}, live=NEW_NAMESPACE)
    name = first_backup(objects)
    assert not hooks(named(objects, "Job")[name])
    assert "--new-directory" not in pod_spec(objects, "kindred-backup")["initContainers"][0]["args"]
    assert "--new-directory" in pod_spec(objects, name)["initContainers"][0]["args"]
    live = installed(objects)
    # Kubernetes refuses to change the pod of a Job.
    assert pod_spec(upgrade(live, {"backup": BUCKET}), name) == pod_spec(objects, name)
    for change in ({"backup": {**BUCKET, "location": "s3://bucket/b"}}, {"backup": BUCKET, "image": {"tag": "next"}}):
        assert first_backup(upgrade(live, change)) != name
    assert len(first_backup(render({"backup": BUCKET}, release="kindred".ljust(40, "x")))) <= 63


def test_nodes_of_every_region_get_the_bucket_but_not_the_key_and_one_release_saves() -> None:
    live: list[Object] = []
    for region in ("eu", "us", "ap"):
        objects = render({"region": region, "backup": BUCKET}, profile="several-regions", release=region, live=live)
        live += installed(objects, region)
        [node] = containers(pod_spec(objects, f"kindred-{region}"))
        assert has_bucket(node) and "backup-key" not in mounts(node)
    assert list(named(live, "CronJob")) == ["kindred-eu-backup"]
    assert first_backup(live).startswith("kindred-eu-")


def test_a_variable_that_several_values_set_is_rendered_once() -> None:
    values = {**RESTORE, "backup": BUCKET, "nodes": {"env": {"AWS_REGION": "y"}}}
    for container in containers(pod_spec(render(values), "kindred")):
        assert [it["value"] for it in container["env"] if it["name"] == "AWS_REGION"] == ["y"]


def test_nodes_mount_only_a_claim_that_all_machines_can_share() -> None:
    for mode in ("ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany"):
        with pytest.raises(CommandError, match="lacks the access mode ReadWriteMany"):
            render({"backup": CLAIM}, live=[claim(mode)])
    seen = render({"backup": CLAIM}, live=[claim("ReadWriteMany")])
    for objects in (seen, render({"backup": {**CLAIM, "sharedClaim": True}})):
        for pod in ("kindred", "kindred-backup", first_backup(objects)):
            assert {mounts(container)["backups"] for container in containers(pod_spec(objects, pod))} == {"/backups"}


def test_per_shard_backups_can_be_forced_and_divided() -> None:
    def arguments(values: Object, pod: str) -> list[str]:
        return list(pod_spec(render(values), pod)["initContainers"][0]["args"])

    save = arguments({"backup": BUCKET}, "kindred-backup")
    assert "--per-shard" not in save
    assert save[-3:] == [f"--address=kindred-{pod}.kindred-nodes:7400" for pod in range(3)]
    assert "--per-shard" in arguments({"backup": {**BUCKET, "perShard": True}}, "kindred-backup")
    assert "--only-node=kindred-0" in arguments(RESTORE, "kindred")
    restore = arguments({**RESTORE, "restore": {**RESTORE["restore"], "nodes": ["kindred-0", "kindred-1"]}}, "kindred")
    assert "--nodes=kindred-0,kindred-1" in restore
    assert "--only-node=kindred-0" not in restore


def test_the_network_policy_lets_a_restore_ask_the_peers() -> None:
    objects = render({**RESTORE, "networkPolicy": {"enabled": True}})
    policy = named(objects, "NetworkPolicy")["kindred"]["spec"]
    assert policy["policyTypes"] == ["Ingress"]
    [[peer]] = [rule["from"] for rule in policy["ingress"] if rule["ports"] == [{"port": 7401}]]
    labels = dict(pod_templates(objects))["kindred"]["metadata"]["labels"]
    assert peer["podSelector"]["matchLabels"].items() <= labels.items()


@pytest.mark.parametrize(
    "regions", [{}, {"regions": [{"name": "main", "prefix": "kindred", "replicas": 3}, {"name": "us"}]}]
)
def test_a_drill_has_no_pod_that_could_write_to_the_location(regions: Object) -> None:
    production = {**EVERYTHING, **RESTORE, **regions, "oidc": OIDC}
    production["backup"] = {**BUCKET, "enabled": True}
    objects = render(production, flags=[f"--values={CHART}/profiles/drill.yaml"])
    users = [it for _, pod in pod_templates(objects) for it in containers(pod["spec"]) if has_bucket(it)]
    assert ["--drill" in container["args"] for container in users] == [True]
    assert not {"CronJob", "Ingress", "HTTPRoute", "PodMonitor", "PrometheusRule"} & {it["kind"] for it in objects}


def test_production_never_becomes_a_drill_nor_a_drill_production() -> None:
    drill, production = DRILL, {**RESTORE, "replicas": 1}
    for before, after in ((drill, production), (production, drill)):
        live = installed(render(before))
        upgrade(live, before)
        with pytest.raises(CommandError, match="restore.drill cannot change"):
            upgrade(live, after)


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_only_scheduled_backups_depend_on_the_provider(database: str) -> None:
    objects = render({**PROVIDER, "oidc": {**OIDC, "database": database}, "backup": BUCKET})
    scheduled, first = pod_spec(objects, "kindred-backup"), pod_spec(objects, first_backup(objects))
    assert [container["name"] for container in containers(scheduled)] == ["save-provider", "save", "verify"]
    assert [container["name"] for container in containers(first)] == ["save", "verify"]
    assert not {"tls", "backup-key"} & mounts(containers(scheduled)[0]).keys()
    assert ("affinity" in scheduled) == (database == "sqlite")


def test_a_failing_or_absent_provider_does_not_stop_scheduled_backups() -> None:
    objects = render({**PROVIDER, "oidc": {**OIDC, "database": "sqlite"}, "backup": BUCKET})
    scheduled = pod_spec(objects, "kindred-backup")
    assert "--best-effort" in containers(scheduled)[0]["args"]
    [term] = scheduled["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    wanted = term["labelSelector"]["matchLabels"].items()
    matching = {name for name, pod in pod_templates(objects) if wanted <= pod["metadata"].get("labels", {}).items()}
    assert matching == {"kindred-oidc", "kindred-backup"}


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_the_cluster_is_saved_on_schedule_without_anything_of_the_provider(database: str) -> None:
    objects = render({**PROVIDER, "oidc": {**OIDC, "database": database}, "backup": BUCKET})
    jobs = named(objects, "CronJob")
    assert jobs["kindred-fallback"]["spec"]["schedule"] == jobs["kindred-backup"]["spec"]["schedule"]
    assert "oidc" not in str(jobs["kindred-fallback"])
    [save] = containers(pod_spec(objects, "kindred-fallback"))
    assert has_bucket(save) and "--fallback-after=300s" in save["args"]


def test_the_provider_has_the_backups_only_until_it_is_restored() -> None:
    values = {**PROVIDER, **RESTORE, "backup": BUCKET}
    objects = render(values)
    extract, *others = containers(pod_spec(objects, "kindred-oidc"))
    assert has_bucket(extract)
    assert not any(has_bucket(container) or "backup-key" in mounts(container) for container in others)
    later = pod_spec(upgrade(installed(objects), values), "kindred-oidc")
    assert "initContainers" not in later and later["serviceAccountName"] == "kindred-oidc"


def test_the_recovery_pod_has_the_nodes_access_but_is_no_node() -> None:
    identity = {"podLabels": {"cloud": "role"}}
    pod = recovery_pod(render({**RESTORE, "backup": {**BUCKET, **identity}}), "kindred-1")
    [container] = containers(pod["spec"])
    assert has_bucket(container) and "backup-key" not in mounts(container)
    assert (pod["spec"]["serviceAccountName"], pod["metadata"]["labels"]["cloud"]) == ("kindred", "role")
    assert pod["metadata"]["labels"]["app.kubernetes.io/name"] != "kindred"
    assert not [key for key in container if key.endswith("Probe")]


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_restore_leaves_out_the_archive_only_on_request(is_lost: bool) -> None:
    objects = render({**RESTORE, "restore": {**RESTORE["restore"], "withoutArchive": is_lost}})
    flags = [flag for _, pod in pod_templates(objects) for it in containers(pod["spec"]) for flag in it.get("args", [])]
    assert ("--without-archive" in flags) == is_lost


def test_a_second_restore_names_its_backup_and_the_last_incarnation() -> None:
    objects = render({**RESTORE, "restore": {**RESTORE["restore"], "name": "earlier", "afterIncarnation": 16}})
    restore = pod_spec(objects, "kindred")["initContainers"][0]
    assert {"--name=earlier", "--after-incarnation=16"} <= set(restore["args"])


@pytest.mark.parametrize("archive", ["", "s3://bucket/copy"])
def test_a_restore_accepts_a_copy_only_on_request(archive: str) -> None:
    objects = render({**RESTORE, "restore": {**RESTORE["restore"], "archive": archive}})
    flags = [flag for flag in pod_spec(objects, "kindred")["initContainers"][0]["args"] if "--archive" in flag]
    assert flags == [f"--archive={archive}"] * bool(archive)

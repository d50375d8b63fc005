"""Renders the chart and the kustomize base with the real tools."""

import base64
import functools
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import yaml

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib  # Installed with pytest.

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm/kindred"
# The drill's profile needs the values of another installation.
PROFILES = sorted({path.stem for path in (CHART / "profiles").glob("*.yaml")} - {"drill"})

Object = dict[str, Any]

# The loader in C is much faster, but not every build of PyYAML has it.
YAML_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

# Helm's `lookup` needs an API server. This replaces the one template that calls it; `make kubernetes-test` runs the
# original.
LOOKUP = """{{- define "kindred.lookup" -}}
{{- (first .).Files.Get "live.json" | fromJson | dig (index . 2) (index . 3) dict | toJson -}}
{{- end }}"""

# What a new namespace holds. Pass it as `live` to render as `helm install` does, and not as `helm template`.
NEW_NAMESPACE: list[Object] = [{"kind": "ConfigMap", "metadata": {"name": "kube-root-ca.crt"}}]

EVERYTHING: Object = {
    "bootstrap": {"enabled": True},
    "gateway": {
        "enabled": True,
        "jwt": {"issuer": "https://id.invalid/", "audience": "kindred", "jwks": "https://id.invalid/keys"},
        "publicUrl": "https://link.invalid",
        "publicTlsSecret": "public",
        "trustedProxies": ["10.0.0.0/8"],
        "statusPage": True,
        "service": {"type": "LoadBalancer"},
        "ingress": {"enabled": True, "hosts": ["a.invalid", "b.invalid"], "className": "nginx", "tls": [{}]},
        "httpRoute": {"enabled": True, "hostnames": ["a.invalid", "b.invalid"], "parentRefs": [{"name": "edge"}]},
    },
    "probe": {
        "enabled": True,
        "origin": "https://app.invalid",
        "login": "oauth",
        "oauth": {"tokenUrl": "https://id.invalid/token", "clientId": "probe", "params": {"scope": "a b"}},
    },
    "backend": {"enabled": True, "tlsSecret": "backend-tls"},
    "webhooks": {"app": {"url": "https://app.invalid/events", "existingSecret": "hook", "caConfigMap": "private"}},
    "caBundle": {"configMap": "private", "key": "roots.pem"},
    "image": {"pullSecrets": ["registry"]},
    "nodes": {"antiAffinity": "preferred", "tolerations": [{"operator": "Exists"}], "nodeSelector": {"pool": "a"}},
    "sidecarExample": {"enabled": True},
    "backup": {"enabled": True, "location": "s3://bucket/a", "credentialsSecret": "s3", "env": {"AWS_REGION": "x"}},
    "networkPolicy": {"enabled": True, "nodesFrom": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
    "monitoring": {"podMonitor": True, "prometheusRule": True, "labels": {"release": "prometheus"}},
    "otel": {"env": {"OTEL_TRACES_SAMPLER_ARG": 0.1}, "existingSecret": "otel"},
}
ROLE_SECRETS: Object = {"node": "n", "gateway": "g", "operator": "o", "probe": "p"}
TLS_SOURCES: dict[str, Object] = {
    "helm": {},
    "certManager": {"source": "certManager", "certManager": {"issuerRef": {"name": "ca"}}, "trustConfigMap": "roots"},
    "csiDriverSpiffe": {"source": "csiDriverSpiffe"},
    "secrets": {"source": "secrets", "secrets": ROLE_SECRETS},
    "perPod": {"source": "secrets", "secrets": {**ROLE_SECRETS, "perPod": True}},
}
RESTORE: Object = {
    "keys": {"existingSecret": "kindred-keys"},
    "backup": {"location": "s3://bucket/a"},
    "restore": {"enabled": True, "acceptLoss": "0" * 32},
}


class CommandError(Exception):
    pass


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    if result.returncode:
        raise CommandError(result.stdout + result.stderr)
    return result.stdout


@functools.cache
def tool(name: str) -> str:
    return run(ROOT / "scripts/tool", name).strip()


def parse(text: str) -> list[Object]:
    return [document for document in yaml.load_all(text, YAML_LOADER) if document]


def render(
    values: Object | None = None,
    *,
    profile: str | None = None,
    live: Sequence[Object] = (),
    release: str = "kindred",
    flags: Sequence[str] = (),
) -> list[Object]:
    """Renders an installation. `live` is what the namespace already holds. Backups are declined by default."""
    with tempfile.TemporaryDirectory() as name:
        directory, chart = Path(name), CHART
        if live:
            chart = shutil.copytree(CHART, directory / "chart")
            kinds: dict[str, Object] = {"PersistentVolumeClaim": {"": {"items": []}}}
            for item in live:
                kind = kinds.setdefault(item["kind"], {"": {"items": []}})
                kind[item["metadata"]["name"]] = item
                kind[""]["items"].append(item)
            (chart / "live.json").write_text(json.dumps(kinds))
            (chart / "templates/_lookup.tpl").write_text(LOOKUP)
        (directory / "values.json").write_text(json.dumps(values or {}))
        (directory / "defaults.json").write_text(json.dumps({"backup": {"location": "none"}}))
        profiles = [CHART / f"profiles/{profile}.yaml"] * bool(profile)
        files = [directory / "defaults.json", *profiles, directory / "values.json"]
        options = ["--namespace=kindred", *(f"--values={file}" for file in files), *flags]
        return parse(run(tool("helm"), "template", release, chart, *options))


def installed(objects: Sequence[Object], release: str = "kindred") -> list[Object]:
    """What the namespace holds after Helm has applied `objects` and they have become ready."""
    result = json.loads(json.dumps([item for item in objects if not hooks(item)]))
    for item in result:
        item["metadata"].setdefault("annotations", {})["meta.helm.sh/release-name"] = release
        item["status"] = {"succeeded": 1, "readyReplicas": item.get("spec", {}).get("replicas")}
    return list(result)


def upgrade(live: Sequence[Object], values: Object | None = None) -> list[Object]:
    return render(values, live=live, flags=["--is-upgrade"])


def kustomize(*components: str) -> list[Object]:
    """Builds an overlay of the base with these components."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for part in ("base", "components"):
            shutil.copytree(DEPLOY / part, directory / part)
        overlay = {
            "namespace": "kindred",
            "resources": ["base"],
            "components": [f"components/{component}" for component in components],
        }
        (directory / "kustomization.yaml").write_text(json.dumps(overlay))
        return parse(run(tool("kustomize"), "build", directory))


def recovery_pod(objects: Sequence[Object], survivor: str) -> Object:
    """Patches the nodes' pod template as deploy/runbook/recover does."""
    template = named(objects, "StatefulSet")["kindred"]["spec"]["template"]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {**template["metadata"], "name": "kindred-recover"}}
    patch = (DEPLOY / "runbook/recover.yaml").read_text().replace("SURVIVOR", survivor)
    with tempfile.TemporaryDirectory() as name:
        Path(name, "pod.json").write_text(json.dumps({**pod, "spec": template["spec"]}))
        Path(name, "kustomization.yaml").write_text(
            json.dumps({"resources": ["pod.json"], "patches": [{"patch": patch}]})
        )
        return parse(run(tool("kustomize"), "build", name))[0]


def first_backup(objects: Sequence[Object]) -> str:
    [name] = [name for name in named(objects, "Job") if "-first-backup-" in name]
    return name


def named(objects: Sequence[Object], kind: str) -> dict[str, Object]:
    return {item["metadata"]["name"]: item for item in objects if item["kind"] == kind}


def hooks(item: Object) -> list[str]:
    return [hook for hook in item["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(",") if hook]


def secret_data(secret: Object) -> dict[str, bytes]:
    return {key: base64.b64decode(value) for key, value in secret["data"].items()}


def configurations(objects: Sequence[Object]) -> list[Object]:
    return [tomllib.loads(item["data"]["kindred.toml"]) for item in objects if "kindred.toml" in item.get("data", {})]


def pod_templates(objects: Sequence[Object]) -> Iterator[tuple[str, Object]]:
    for item in objects:
        spec = item.get("spec", {})
        template = item if item["kind"] == "Pod" else spec.get("jobTemplate", {}).get("spec", spec).get("template")
        if template:
            yield item["metadata"]["name"], template


def pod_spec(objects: Sequence[Object], name: str) -> Object:
    return dict(dict(pod_templates(objects))[name]["spec"])


def containers(spec: Object) -> list[Object]:
    return [*spec.get("initContainers", []), *spec["containers"]]

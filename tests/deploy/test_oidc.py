"""The chart's OpenID Connect provider."""

import json
from pathlib import Path

import pytest
import yaml
from manifests import EVERYTHING, ROOT, CommandError, Object, named, pod_spec, render, run, secret_data, tool

CLIENT = {
    "client_id": "wiki",
    "client_name": "Wiki",
    "client_secret": {"env": "WIKI_SECRET"},
    "redirect_uris": ["https://wiki.invalid/callback"],
}
CONFIG: Object = {"clients": [CLIENT], "trusted_proxies": ["10.0.0.0/8"]}
OIDC = {"enabled": True, "issuer": "https://login.invalid/qr", "config": CONFIG}
VALUES: Object = {"gateway": EVERYTHING["gateway"], "backend": {"enabled": True}, "oidc": OIDC}


def test_the_image_comes_from_its_repository() -> None:
    objects = render(VALUES | {"image": {"tag": "a"}, "oidc": OIDC | {"repository": "registry/provider"}})
    assert pod_spec(objects, "kindred-oidc")["containers"][0]["image"] == "registry/provider:a"


def test_the_provider_accepts_its_configuration(tmp_path: Path) -> None:
    objects = render(VALUES)
    [trust] = [volume["secret"] for volume in pod_spec(objects, "kindred-oidc")["volumes"] if "secret" in volume]
    assert trust["items"] == [{"key": "ca.crt", "path": "ca.crt"}], "the pod must get no private key"
    (tmp_path / "ca.crt").write_bytes(secret_data(named(objects, "Secret")[trust["secretName"]])["ca.crt"])
    config = named(objects, "ConfigMap")["kindred-oidc"]["data"]["config.json"]
    assert json.loads(config)["kindred"]["backend_url"] == ["https://kindred-backend:7404"]
    (tmp_path / "config.json").write_text(config.replace("/etc/kindred/trust", str(tmp_path)))
    secrets = [f"{name}={'k' * 32}" for name in ("KINDRED_BACKEND_KEY", "WIKI_SECRET")]
    run("env", *secrets, "node", ROOT / "oidc/dist/cli.js", "check", f"--config={tmp_path}/config.json")


def test_the_gateway_allows_the_login_page() -> None:
    assert "kindred-oidc" not in named(render(), "Deployment")
    [gateway] = pod_spec(render(VALUES), "kindred-gateway")["containers"]
    assert "--allow-origin=https://login.invalid" in gateway["args"]


def test_both_databases_give_valid_objects(tmp_path: Path) -> None:
    shared = OIDC | {"database": "postgres", "replicas": 2, "ingress": {"enabled": True}}
    single, several = (
        [item for item in render(values) if item["metadata"]["name"] == "kindred-oidc"]
        for values in (VALUES, EVERYTHING | {"oidc": shared})
    )
    assert named(single, "PersistentVolumeClaim") and not named(several, "PersistentVolumeClaim")
    [rule] = named(several, "Ingress")["kindred-oidc"]["spec"]["rules"]
    assert (rule["host"], rule["http"]["paths"][0]["path"]) == ("login.invalid", "/qr")
    (tmp_path / "all.yaml").write_text(yaml.safe_dump_all(single + several))
    output = run(tool("kubernetes-validate"), "--strict", "--kubernetes-version=1.34", tmp_path / "all.yaml")
    assert output.count("passed") == len(single + several), output


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"backend": {}}, "needs backend.enabled"),
        ({"gateway": {}}, "needs gateway.publicUrl"),
        ({"oidc": OIDC | {"issuer": ""}}, "needs oidc.issuer"),
        ({"oidc": OIDC | {"replicas": 2}}, "oidc.database=postgres"),
        ({"oidc": OIDC | {"config": {"clients": [CLIENT]}}}, "oidc.config.trusted_proxies"),
        ({"oidc": OIDC | {"ingress": {"enabled": True}, "config": CONFIG | {"trusted_proxies": []}}}, "does not trust"),
        ({"oidc": OIDC | {"config": CONFIG | {"clients": []}}}, "oidc.config.clients"),
        ({"oidc": OIDC | {"config": CONFIG | {"clients": [CLIENT | {"client_secret": "a"}]}}}, "oidc.existingSecret"),
    ],
)
def test_a_provider_that_could_not_work_is_refused(change: Object, message: str) -> None:
    with pytest.raises(CommandError, match=message):
        render(VALUES | change)

"""The real `kindred` runs the manifests' containers as local processes, with their arguments, variables and files."""

import base64
import contextlib
import json
import os
import re
import socket
import subprocess
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest
from manifests import (
    NEW_NAMESPACE,
    PROFILES,
    ROOT,
    CommandError,
    Object,
    containers,
    first_backup,
    installed,
    kustomize,
    named,
    pod_spec,
    recovery_pod,
    render,
    run,
    secret_data,
    upgrade,
)

NODES = ("kindred-0", "kindred-1", "kindred-2")
OWN_VARIABLES = ("KINDRED_", "OTEL_", "AWS_")


def program() -> str:
    return os.environ.get("KINDRED_BIN") or pytest.fail("set KINDRED_BIN to the kindred program")


def secret(name: str, files: dict[str, Path]) -> Object:
    data = {key: base64.b64encode(path.read_bytes()).decode() for key, path in files.items()}
    return {"kind": "Secret", "metadata": {"name": name}, "data": data}


class Machine:
    """Moves a container's paths into a directory, and its addresses to free loopback ports."""

    def __init__(self, directory: Path, objects: list[Object]) -> None:
        self.directory, self.objects = directory, objects
        with contextlib.ExitStack() as stack:
            listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(32)]
            free = [listener.getsockname()[1] for listener in listeners]
        self.ports: dict[tuple[str, int], int] = defaultdict(free.pop)

    def localize(self, text: str, pod: str) -> str:
        text = text.replace("$(KINDRED_NODE__NAME)", pod)
        text = re.sub(r"(/etc/kindred|/var/lib/kindred)", rf"{self.directory}/{pod}\1", text)
        text = re.sub(r"^/backups", f"{self.directory.parent}/backups", text)

        def address(match: re.Match[str]) -> str:
            aliases = {"0.0.0.0": pod, "127.0.0.1": pod, "kindred": NODES[0], "kindred-nodes": NODES[1]}
            return f"127.0.0.1:{self.ports[aliases.get(match[1], match[1].split('.')[0]), int(match[2])]}"

        return re.sub(r"([\w.-]+):(74\d\d)", address, text)

    def mount(self, volume: Object, mount: Object, pod: str) -> None:
        if "secret" in volume:
            files = secret_data(named(self.objects, "Secret")[volume["secret"]["secretName"]])
        elif "configMap" in volume:
            data = named(self.objects, "ConfigMap")[volume["configMap"]["name"]]["data"]
            files = {key: self.localize(text, pod).encode() for key, text in data.items()}
        else:
            files = {}
        target = Path(self.localize(mount["mountPath"], pod))
        single = self.localize(mount.get("subPath") or mount.get("subPathExpr", ""), pod)
        (target.parent if single else target).mkdir(parents=True, exist_ok=True)
        for path, content in ({target: files[single]} if single else {target / k: files[k] for k in files}).items():
            path.write_bytes(content)
            path.chmod(0o600)

    def command(self, workload: str, index: int, pod: str) -> tuple[list[str], dict[str, str]]:
        spec = pod_spec(self.objects, workload)
        container = containers(spec)[index]
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        for mount in container["volumeMounts"]:
            self.mount(volumes.get(mount["name"], {}), mount, pod)
        fields = {"metadata.name": pod, "status.podIP": "127.0.0.1"}
        environment = {key: value for key, value in os.environ.items() if not key.startswith(OWN_VARIABLES)}
        for source in container.get("envFrom", []):
            entries = secret_data(named(self.objects, "Secret")[source["secretRef"]["name"]])
            environment |= {key: value.decode() for key, value in entries.items()}
        for variable in container.get("env", []):
            if "value" in variable:
                environment[variable["name"]] = self.localize(variable["value"], pod)
            elif field := variable["valueFrom"].get("fieldRef"):
                environment[variable["name"]] = fields.get(field["fieldPath"], "")
        entry_point = [program()]
        if container["image"].startswith("kindred-oidc:"):
            entry_point = ["node", str(ROOT / "oidc/dist/cli.js")]
            environment["KINDRED_OIDC_DATA_DIR"] = self.localize("/var/lib/kindred-oidc", pod)
        return [*entry_point, *(self.localize(argument, pod) for argument in container["args"])], environment

    def run(self, workload: str, *more: str, index: int = -1, pod: str | None = None) -> str:
        command, environment = self.command(workload, index, pod or workload)
        result = subprocess.run(
            [*command, *more], env=environment, capture_output=True, text=True, timeout=120, check=False
        )
        if result.returncode:
            raise CommandError(result.stdout + result.stderr)
        return result.stdout

    @contextlib.contextmanager
    def start(self, workload: str, index: int = 0, pod: str | None = None) -> Iterator[None]:
        command, environment = self.command(workload, index, pod or workload)
        with subprocess.Popen(command, env=environment) as process:
            try:
                yield
            finally:
                process.terminate()

    @contextlib.contextmanager
    def start_nodes(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for pod in NODES:
                stack.enter_context(self.start("kindred", -1, pod))
            yield

    def await_ready(self, workload: str, index: int, pod: str | None = None) -> None:
        container = containers(pod_spec(self.objects, workload))[index]
        probe = container["readinessProbe"]["httpGet"]
        [port] = [port["containerPort"] for port in container["ports"] if port["name"] == probe["port"]]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        url = f"http://127.0.0.1:{self.ports[pod or workload, port]}{probe['path']}"
        for _ in range(600):
            with contextlib.suppress(OSError), opener.open(url, timeout=10):
                return
            time.sleep(0.2)
        pytest.fail(f"{workload} did not become ready")


@pytest.fixture(scope="module")
def trial_secrets(tmp_path_factory: pytest.TempPathFactory) -> list[Object]:
    """The Secrets of the base, with a certificate for each pod."""
    directory = tmp_path_factory.mktemp("secrets")
    run(program(), "keys", "new", "--regions=main", "--out", directory / "keys")
    run(program(), "certificates", "--nodes=kindred-0,kindred-1,kindred-2,kindred-4", "--out", directory / "tls")
    files = {path.name: path for path in (directory / "tls").iterdir() if path.is_file()}
    operator = {"ca.crt": files["ca.pem"], "tls.crt": files["operator.pem"], "tls.key": files["operator.key"]}
    return [secret("kindred-keys", {"keys": directory / "keys"}), secret("kindred-tls", files), secret("o", operator)]


@pytest.mark.parametrize("profile", PROFILES)
def test_a_node_accepts_the_generated_files(profile: str, tmp_path: Path) -> None:
    settings = {"limits": {"connections_max": 1_000_000, "call": "20s"}, "admission": {"enabled": False}}
    objects = render({"config": settings}, profile=profile)
    [name] = named(objects, "StatefulSet")
    assert f"{name}-0" in Machine(tmp_path, objects).run(name, "--check", pod=f"{name}-0")


@pytest.mark.parametrize("components", [(), ("own-key",)])
@pytest.mark.parametrize("pod", ["kindred-0", "kindred-4"])
def test_a_node_accepts_the_base(
    components: tuple[str, ...], pod: str, trial_secrets: list[Object], tmp_path: Path
) -> None:
    assert pod in Machine(tmp_path, kustomize(*components) + trial_secrets).run("kindred", "--check", pod=pod)
    keys = [file.read_bytes() for file in (tmp_path / pod).rglob("*.key")]
    assert keys == [secret_data(named(trial_secrets, "Secret")["kindred-tls"])[f"{pod}.key"]]


def test_the_guides_overlay_forms_a_cluster_on_request(trial_secrets: list[Object], tmp_path: Path) -> None:
    run(program(), "certificates", "--layout=kubernetes", "--out", tmp_path / "tls")
    roles = [
        secret(f"kindred-{role}-tls", {path.name: path for path in (tmp_path / "tls" / role).iterdir()})
        for role in ("node", "operator")
    ]
    objects = [*kustomize("shared-certificate", "client"), named(trial_secrets, "Secret")["kindred-keys"], *roles]
    machine = Machine(tmp_path, objects)
    assert "kindred-7" in machine.run("kindred", "--check", pod="kindred-7")
    address = machine.localize("--address=kindred-0.kindred-nodes:7400", "")
    pod_spec(objects, "kindred-client")["containers"][0]["args"] = ["ctl"]
    with machine.start_nodes():
        assert "Formed the cluster" in machine.run("kindred-client", "init", address, "--timeout=100s")
        machine.await_ready("kindred", 0, "kindred-2")


@pytest.mark.parametrize("source", ["chart", "base"])
def test_the_recovery_pod_accepts_either_configuration(
    source: str, trial_secrets: list[Object], tmp_path: Path
) -> None:
    objects = render() if source == "chart" else kustomize()
    objects += trial_secrets if source == "base" else []
    with pytest.raises(CommandError, match="is not a Kindred data directory"):
        Machine(tmp_path, [*objects, recovery_pod(objects, "kindred-4")]).run("kindred-recover", pod="kindred-4")


def test_the_chart_works_with_the_certificates_of_the_first_release(
    trial_secrets: list[Object], tmp_path: Path
) -> None:
    names = {"node": "kindred-tls", "gateway": "g", "operator": "o", "perPod": True}
    objects = render({"tools": {"timeout": "100s"}, "tls": {"source": "secrets", "secrets": names}}, live=trial_secrets)
    machine = Machine(tmp_path, objects + trial_secrets)
    with machine.start_nodes():
        machine.run("kindred-init-1")
        assert "kindred-2" in machine.run("kindred-test")


def test_the_gateway_accepts_the_settings_for_links_and_places(tmp_path: Path) -> None:
    links = {
        "url": "https://link.invalid/link",
        "androidApps": [f"com.example.app=SHA256: {':'.join(['A5'] * 32)}", f"com.example.beta={'0f' * 32}"],
        "appleApps": ["ABCDE12345.com.example.app", "ABCDE12345.com.example.beta"],
        "appName": 'Chat: "R&D", #1',
        "androidStoreUrl": "https://store.invalid/details?id=com.example.app&hl=en",
        "appleStoreUrl": "https://store.invalid/app/id1",
    }
    places = {"geoDatabase": "/etc/kindred/geo/city.mmdb", "locationHeader": "X-City", "trustedProxies": ["10.0.0.0/8"]}
    objects = render({"gateway": {"enabled": True, "openRegistration": True, "links": links, **places}})
    arguments = pod_spec(objects, "kindred-gateway")["containers"][0]["args"]
    values = {argument.partition("=")[2] for argument in arguments}
    assert {",".join(value) if isinstance(value, list) else value for value in links.values()} | {"X-City"} <= values
    # The gateway reads the database after it has checked every other flag.
    with pytest.raises(CommandError, match=r"cannot use the geolocation database .*/geo/city\.mmdb"):
        Machine(tmp_path, objects).run("kindred-gateway")


def await_fault(machine: Machine, fact: str) -> None:
    _, environment = machine.command("kindred-test", -1, "kindred-test")
    for _ in range(120):
        command = [program(), "ctl", "health", "--output=json"]
        if fact in subprocess.run(command, env=environment, capture_output=True, text=True, check=False).stdout:
            return
        time.sleep(1)
    pytest.fail(f"no fault {fact} was opened")


def test_a_cluster_forms_serves_and_is_restored(tmp_path: Path) -> None:
    run(program(), "ctl", "backup", "key", "--out", tmp_path / "backup.key")
    key = secret("kindred-backup-key", {"key": tmp_path / "backup.key"})
    (tmp_path / "probe.key").write_text("k" * 32)
    values = {
        "gateway": {"allowOrigins": ["https://app.invalid"], "statusPage": True},
        "probe": {"enabled": True, "url": "http://kindred-gateway:7480", "origin": "https://app.invalid"},
        "tools": {"timeout": "100s"},
        "sidecarExample": {"enabled": True},
        "backup": {"enabled": True, "location": "/backups", "existingClaim": "backups", "sharedClaim": True},
    }
    objects = render(values, profile="laptop", live=NEW_NAMESPACE)
    machine = Machine(tmp_path / "first", [*objects, key, secret("kindred-probe", {"key": tmp_path / "probe.key"})])
    with machine.start_nodes():
        machine.run("kindred-init-1")
        assert "kindred-2" in machine.run("kindred-test")
        machine.run("kindred-scale")
        with machine.start("kindred-gateway"):
            machine.await_ready("kindred-gateway", 0)
            command, environment = machine.command("kindred-probe", 0, "kindred-probe")
            with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as probe:
                first_round = next(iter(probe.stdout or []), "")
                probe.terminate()
            assert "All steps passed" in first_round
        with machine.start("kindred-probe"):
            await_fault(machine, "probe_failed")
        machine.run(first_backup(objects), index=0, pod="kindred-backup")
        machine.run("kindred-backup", index=0)
        cluster = json.loads(machine.run("kindred-backup", "--output=json"))["cluster"]

    kept = installed(list(named(objects, "Secret").values()))
    objects = render({**values, "restore": {"enabled": True, "acceptLoss": cluster}}, profile="laptop", live=kept)
    machine = Machine(tmp_path / "second", [*objects, key])
    # The init container runs in every pod, and again whenever one restarts.
    results = [machine.run("kindred", "--output=json", index=0, pod=pod) for pod in (*NODES, NODES[0])]
    assert [json.loads(result)["restored"] for result in results] == [True, False, False, False]
    with machine.start_nodes():
        assert "kindred-2" in machine.run("kindred-test")
        with machine.start("kindred-sidecar-example"):
            machine.await_ready("kindred-sidecar-example", 0)

    lost_volume = Machine(tmp_path / "third", [*objects, key])
    result = json.loads(lost_volume.run("kindred", "--output=json", index=0, pod=NODES[0]))
    assert result["skipped"] == "already_restored"


@pytest.mark.parametrize("keys", ["generated", "supplied"])
def test_one_node_gains_a_region(keys: str, tmp_path: Path) -> None:
    values: Object = {"replicas": 1, "tools": {"timeout": "100s"}}
    first = render(values, live=NEW_NAMESPACE)
    machine = Machine(tmp_path, first)
    with machine.start("kindred", pod="kindred-0"):
        machine.run("kindred-init-1")
        assert "tolerates no failure" in machine.run("kindred-test")

    values["regions"] = [{"name": "main", "prefix": "kindred", "replicas": 1}, {"name": "us", "replicas": 2}]
    supplied = []
    if keys == "supplied":
        original = tmp_path / "kindred-0/etc/kindred/keys/keys"
        run(program(), "keys", "add", "--regions=us", "--from", original, "--out", tmp_path / "keys")
        supplied = [secret("own", {"keys": tmp_path / "keys"})]
        values["keys"] = {"existingSecret": "own"}
    upgraded = upgrade(installed(first), values)
    second = render({**values, "region": "us", "replicas": 2}, release="us", live=installed(upgraded))
    machine.objects = upgraded + second + supplied
    with machine.start("kindred", pod="kindred-0"):
        # `helm upgrade --wait` runs the hook only now.
        machine.await_ready("kindred", 0, "kindred-0")
        machine.run("kindred-add-region-1")
        with machine.start("kindred-us", pod="kindred-us-0"), machine.start("kindred-us", pod="kindred-us-1"):
            for pod in ("kindred-us-0", "kindred-us-1"):
                machine.await_ready("kindred-us", 0, pod)
            machine.run("kindred-add-region-1")
            assert "kindred-us-1" in machine.run("kindred-test")

"""Starts a local Kubernetes cluster and runs the scenarios in it.

The results have each scenario's commands with their output, its histories and, after a failure, the pods' logs.
For a shell in a kept cluster: scripts/local-kubernetes run ~/.cache/kindred/kubernetes bash

variables:
  KINDRED_BIN            by default, the binary that `make` builds
  KINDRED_CHAOS_BIN      by default, kindred-chaos beside it
  NGINX_BIN              by default, the installed NGINX or the one that scripts/setup fetches
  LOAD_ACCOUNTS          concurrently active accounts; by default 4
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.paths import CACHE, CLUSTER, ROOT
from scenarios import SCENARIOS

LOCAL_KUBERNETES = str(ROOT / "scripts/local-kubernetes")
# Five replicas on separate machines, and a spare for a drain. A run uses about 55 volumes.
SETTINGS = {"NODES": "6", "VOLUMES": "120", "DNS_SECONDS": "30", "SYNC_SECONDS": "10"}
CA_BUNDLE = "etc/ssl/certs/ca-certificates.crt"
NGINX_CONFIG = """daemon off;
pid /tmp/nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path /tmp/body;
    proxy_temp_path /tmp/proxy;
    fastcgi_temp_path /tmp/fastcgi;
    uwsgi_temp_path /tmp/uwsgi;
    scgi_temp_path /tmp/scgi;
    include /etc/nginx/conf.d/*.conf;
}
"""


def script(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, text=True, stdout=subprocess.PIPE).stdout.strip()


def program(variable: str, default: Path) -> Path:
    path = Path(os.environ.get(variable) or default).absolute()
    if not os.access(path, os.X_OK):
        sys.exit(f"{path} is not a program; run `make kubernetes-test`, or set {variable}")
    return path


def find_programs() -> dict[str, Path]:
    built = Path(os.environ.get("CARGO_TARGET_DIR", CACHE / "target")) / "debug"
    kindred = program("KINDRED_BIN", built / "kindred")
    nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or CACHE / "nginx/usr/sbin/nginx"
    return {
        "kindred": kindred,
        "kindred-chaos": program("KINDRED_CHAOS_BIN", kindred.with_name("kindred-chaos")),
        "nginx": program("NGINX_BIN", Path(nginx)),
        "helm": Path(script("scripts/tool", "helm")),
        "weed": Path(script("scripts/tool", "weed")),
    }


def load_images(programs: dict[str, Path], scratch: Path) -> None:
    def load(name: str, source: Path, *arguments: str, files: str = "") -> None:
        # The image's entry point takes its name from the file.
        entry, archive = scratch / name.split(":")[0], str(scratch / "image.tar")
        shutil.copy(source, entry)
        command = [LOCAL_KUBERNETES, "image", f"localhost/{name}", archive, str(entry), *arguments]
        subprocess.run(command, check=True, env=os.environ | {"FILES": files})
        script(LOCAL_KUBERNETES, "load", str(CLUSTER), archive)

    # The Dockerfile's base image has the public CAs, which the gateway needs for its identity provider.
    base = scratch / "base"
    (base / CA_BUNDLE).parent.mkdir(parents=True)
    shutil.copy(Path("/", CA_BUNDLE), base / CA_BUNDLE)
    for tag in ("current", "next"):
        load(f"kindred:{tag}", programs["kindred"], files=str(base))
    config = scratch / "files/etc/nginx/nginx.conf"
    config.parent.mkdir(parents=True)
    config.write_text(NGINX_CONFIG)
    load("nginx:local", programs["nginx"], "-e", "stderr", "-c", "/etc/nginx/nginx.conf", files=str(scratch / "files"))


def run_interruptibly(command: list[str], environment: dict[str, str]) -> int:
    # nsenter forwards no signal to the command that it starts, so signal their process group.
    with subprocess.Popen(command, env=environment, start_new_session=True) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            os.killpg(process.pid, signal.SIGTERM)
            raise


def parse_arguments() -> argparse.Namespace:
    listing = "\n".join(f"  {name:23}{scenario.description}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"scenarios:\n{listing}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="by default, all")
    parser.add_argument("--keep", action="store_true", help="leave the cluster running, for the next run to reuse")
    parser.add_argument("--out", type=Path, default=ROOT / "histories/kubernetes", help="where to write the results")
    arguments = parser.parse_args()
    for name in arguments.scenarios:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name!r}; choose from {', '.join(SCENARIOS)}")
    if os.geteuid() != 0:
        parser.error("the local cluster needs root")
    return arguments


def main() -> int:
    arguments, programs = parse_arguments(), find_programs()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        settings = SETTINGS | {"TOOLS": str(CACHE / "kubernetes-tools")}
        subprocess.run([LOCAL_KUBERNETES, "up", str(CLUSTER)], check=True, env=os.environ | settings)
        with tempfile.TemporaryDirectory(prefix="kindred-kubernetes-") as directory:
            scratch = Path(directory)
            load_images(programs, scratch)
            (scratch / "bin").mkdir()
            for name, path in programs.items():
                (scratch / "bin" / name).symlink_to(path)
            suite = [sys.executable, str(Path(__file__).with_name("suite.py")), str(arguments.out.absolute())]
            command = [LOCAL_KUBERNETES, "run", str(CLUSTER), *suite, *arguments.scenarios]
            search_path = f"{scratch / 'bin'}:{os.environ['PATH']}"
            return run_interruptibly(command, os.environ | {"PATH": search_path})
    except subprocess.CalledProcessError as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        if arguments.keep:
            print(f"The cluster is still running. Stop it with: scripts/local-kubernetes down {CLUSTER}")
        else:
            subprocess.run([LOCAL_KUBERNETES, "down", str(CLUSTER)], check=True, start_new_session=True)


if __name__ == "__main__":
    sys.exit(main())

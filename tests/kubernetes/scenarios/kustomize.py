"""The kustomize base."""

from harness.context import Context

from scenarios.disasters import recover
from scenarios.scaling import check_zones


def kustomize(context: Context) -> None:
    """The base installs and scales, and recovers from a pod beyond the first three"""
    kindred = context.new_deployment("kindred-base")
    kindred.tls = kindred.work / "roles/gateway"
    kindred.follow("install-kustomize")
    with context.load(kindred):
        kindred.follow("scale-up-kustomize")
        kindred.await_healthy(5)
        check_zones(kindred)
        # The overlay still says three replicas.
        kindred.refuses('kubectl apply -k "$WORK/overlay"', "not decommissioned")
        # With three active pods, each has every shard, so one volume is enough for the recovery.
        kindred.sh("ctl node drain kindred-0 && ctl node drain kindred-1 && ctl status --wait --timeout 5m")
    recover(context, kindred, "kindred-3", replicas=5)
    with context.load(kindred):
        kindred.follow("scale-down-kustomize")
        kindred.await_healthy(3)

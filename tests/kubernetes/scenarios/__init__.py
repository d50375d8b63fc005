"""The scenarios, in the order in which they run. Those from `install` to `uninstall` share one installation."""

from collections.abc import Callable
from dataclasses import dataclass

from harness.context import Context

from scenarios import certificates, chart, disasters, gateways, kustomize, pods, scaling


@dataclass
class Scenario:
    run: Callable[[Context], None]

    @property
    def description(self) -> str:
        return (self.run.__doc__ or "").splitlines()[0]


SCENARIOS = {
    run.__name__.replace("_", "-"): Scenario(run)
    for run in (
        chart.quick_start,
        kustomize.kustomize,
        chart.install,
        gateways.gateways,
        # Before any `rollout restart`, whose annotation a new StatefulSet would lack.
        pods.grow_volumes,
        pods.rolling_restart,
        pods.update_with_a_pod_down,
        chart.upgrade,
        pods.lost_volume,
        pods.all_pods_deleted,
        pods.drain,
        scaling.zones,
        scaling.scale,
        scaling.decommission,
        scaling.shard_without_quorum,
        certificates.rotate_certificates,
        certificates.rotate_ca,
        disasters.backup_and_restore,
        disasters.lost_majority,
        chart.uninstall,
        disasters.lost_majority_of_five,
        disasters.per_shard_restore,
        disasters.removals_survive,
        disasters.restore_with_gateways,
        chart.second_rendering,
        chart.regions,
        chart.add_region,
    )
}

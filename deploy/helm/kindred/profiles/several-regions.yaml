# One cluster in three regions. Install one release per region with `--set region=NAME`, the first region first.
# See docs/how-to/kubernetes.md#run-in-several-regions.
region: eu
regions:
  # For a region in another namespace or Kubernetes cluster, add the `domain` under which its pods' names resolve.
  - {name: eu, replicas: 2}
  - {name: us, replicas: 2}
  - {name: ap, replicas: 2}
replicas: 2
tls:
  # The default depends on the namespace, and all regions need the same.
  identityDomain: kindred.internal
networkPolicy:
  enabled: true

# docs/how-to/kubernetes.md installs the chart, and profiles/ has starting points. An unknown value is an error.
#
# NAME below is the release's name, with `-kindred` appended unless it contains that word, or kindred-REGION if
# `regions` is set. It has at most 40 characters. Helm's own release Secrets also contain the generated keys.

image:
  # No image is published. Build deploy/Dockerfile and push it to your registry. An empty tag means the chart's
  # appVersion.
  repository: kindred
  tag: ""
  # As in a container.
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# Nodes of this release. With fewer than three, a cluster is degraded and `helm test` fails. It has at most 256.
replicas: 3
# This release's region: lowercase letters, digits and hyphens. It cannot change.
region: main
# Every region of a cluster that has several; see profiles/several-regions.yaml. The order can never change.
# Each entry has a `name`, and optionally `replicas` and `domain`.
regions: []
# The initial number, which cannot change. More than three nodes need more shards, now or by splitting.
shardsPerRegion: 1
# Only for importing the export of another cluster. By default the cluster generates its id.
clusterId: ""
# For the Service's names in the nodes' certificate.
clusterDomain: cluster.local

# More sections of kindred.toml, as in `tokens: {issuer: "https://id.example.com"}`: tokens, accounts,
# account_recovery, events, limits, admission, raft, placement and telemetry. A change restarts the pods.
config:
  telemetry:
    log_format: json

nodes:
  # See docs/how-to/deploy.md#sizing.
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  # To change the size, see docs/how-to/kubernetes.md#grow-the-volumes. An empty className means the default class.
  storage:
    size: 20Gi
    className: ""
  # required, preferred or none: whether pods keep to separate machines.
  antiAffinity: required
  # nodeSelector, tolerations, priorityClassName and podAnnotations are as in a pod.
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  # Variables by name. KINDRED_CLUSTER__SPLIT_ABOVE sets the size at which shards split.
  env: {}
  # Whether nodes read their zone from their machine's label, which they must before Kubernetes 1.35. It creates a
  # ClusterRole to get Nodes. true, false, or auto: on in a new installation with scaleGuard.enabled, and kept as it is
  # by upgrades.
  zoneLookup: auto
  # extraVolumes and extraVolumeMounts are as a pod's volumes and a container's volumeMounts.
  extraVolumes: []
  extraVolumeMounts: []

# Seconds for which a stopping node or gateway keeps serving, while its endpoint is being removed. At most 45.
preStopSeconds: 5

# The type and annotations of the Service NAME, which has gRPC on 7400 and public keys on 7403.
service:
  type: ClusterIP
  annotations: {}

bootstrap:
  # Form a new cluster on installation.
  enabled: true

scaleGuard:
  # Refuse `kubectl scale` to fewer replicas, and hold a rolling update while a pod is unready. Turn it off if you may
  # not create cluster-scoped objects; an administrator can apply deploy/base/scale-guard.yaml instead. Helm never
  # deletes the policy and binding NAME.NAMESPACE.update-guard.
  enabled: true

keys:
  # A Secret whose entry `keys` is the key file. By default the chart generates one, and never replaces it.
  # For your own, run `kindred keys new --regions main`. With several regions, each release may have its own file.
  existingSecret: ""

tls:
  # Who issues the certificates:
  #   helm             a CA that the chart generates, or yours in the Secret NAME-ca-1; an upgrade renews them
  #   certManager      a cert-manager issuer that fills in ca.crt, such as a CA or Vault issuer
  #   csiDriverSpiffe  cert-manager's csi-driver-spiffe; each pod has its own key, and its service account has the role
  #   secrets          you, as one Secret per role with tls.crt, tls.key and ca.crt
  # Except with csiDriverSpiffe and secrets.perPod, all nodes share one key. Any certificate with a role's name has that
  # role, so use an issuer from which other teams cannot request those names. To change the source of a running cluster,
  # see docs/how-to/deploy.md#replace-certificates.
  source: helm
  # Certificates are named node.DOMAIN, gateway.DOMAIN and operator.DOMAIN. The default is NAME.NAMESPACE.svc.
  identityDomain: ""
  # Each list that is not empty replaces the identities that have the role: node, gateway or operator.
  roles: {node: [], gateway: [], operator: []}
  # A ConfigMap whose entry ca.crt replaces the trust bundle that comes with the certificates, as from trust-manager.
  trustConfigMap: ""
  helm:
    # Lifetime of the certificates.
    days: 365
    # Any change reissues the certificates.
    generation: 1
    # CAs are numbered, for rotation. This one issues the certificates.
    issuingCA: 1
    # Up to four CAs are trusted.
    trustedCAs: [1]
  # issuerRef and duration are as in a Certificate.
  certManager:
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}
    duration: 2160h
  csiDriverSpiffe:
    # The driver's trust domain.
    trustDomain: cluster.local
  secrets:
    # Names of the Secrets for node, gateway and operator.
    node: ""
    gateway: ""
    operator: ""
    # The node Secret has ca.pem, and POD.pem and POD.key for each pod, as for the kustomize base. Each pod mounts only
    # its own, and needs a restart after a renewal.
    perPod: false

caBundle:
  # A ConfigMap with private CAs in PEM, and its key. The gateway, backups and restores trust them besides the public
  # CAs, for the identity provider and S3. The gateway reads them when it starts.
  configMap: ""
  key: ca.crt

client:
  # The operator's pod NAME-client, for `kubectl exec`. It also serves the console.
  enabled: true

tools:
  # resources, nodeSelector and tolerations of the operator's pod, the jobs and `helm test`.
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  # How long the scaling hook and `helm test` wait for shards to move. Keep Helm's --timeout above it.
  timeout: 4m
  # extraVolumes and extraVolumeMounts of those pods, except the backup's.
  extraVolumes: []
  extraVolumeMounts: []

gateway:
  # The public gateway for browsers and phones, as the Deployment and Service NAME-gateway.
  enabled: false
  # Number of its pods.
  replicas: 2
  # The issuer, audience and https URL of the JWKS of your identity provider. Set either this or openRegistration.
  # issuer, audience and publicUrl each take a string or a list.
  jwt: {issuer: "", audience: "", jwks: ""}
  # Run without an identity provider, so that anyone can take any unused account id.
  openRegistration: false
  # publicUrl, allowOrigins, trustedProxies and requireDpop set the flags of `kindred gateway` with those names.
  publicUrl: ""
  allowOrigins: []
  trustedProxies: []
  requireDpop: false
  # The header in which a trusted proxy names the client's place.
  locationHeader: ""
  # The path of a City or Country database (.mmdb) in one of extraVolumeMounts. Mount its directory without subPath, so
  # that the gateway sees updates. Add twice the file's size to the memory limit.
  geoDatabase: ""
  links:
    # Makes QR codes links to this URL. If the gateway is to serve its page and the association files, list its host in
    # ingress.hosts or httpRoute.hostnames.
    url: ""
    # androidApps (PACKAGE=SHA256) and appleApps (TEAMID.BUNDLE) are the apps that open the link.
    androidApps: []
    appleApps: []
    # appName, androidStoreUrl and appleStoreUrl are shown on the page for a phone without the app.
    appName: ""
    androidStoreUrl: ""
    appleStoreUrl: ""
  # A kubernetes.io/tls Secret with which the gateway serves HTTPS itself, as behind a LoadBalancer Service.
  publicTlsSecret: ""
  # A Secret whose entry `key` is the DPoP nonce key. By default the chart generates one.
  nonceKeySecret: ""
  # Other flags of `kindred gateway`.
  extraArgs: []
  # The type, port and annotations of its Service.
  service:
    type: ClusterIP
    port: 7480
    annotations: {}
  # With an Ingress or an HTTPRoute, list the proxy's pod network in trustedProxies.
  ingress:
    # enabled creates an Ingress for these hosts. className and tls are as its ingressClassName and tls.
    enabled: false
    hosts: []
    className: ""
    tls: []
    # Added to those that keep ingress-nginx from buffering or ending streams. Other controllers may need their own.
    annotations: {}
  httpRoute:
    # enabled creates an HTTPRoute of Gateway API 1.2 or later, with these parentRefs, hostnames and annotations and no
    # request timeout. With publicTlsSecret, it also needs a BackendTLSPolicy.
    enabled: false
    parentRefs: []
    hostnames: []
    annotations: {}
    # Set it with Envoy Gateway, which otherwise serves only 1,024 connected devices per proxy. It creates a
    # BackendTrafficPolicy, which replaces that of the Gateway for this route.
    envoyPolicy: false
  # extraVolumes and extraVolumeMounts, as for a file that extraArgs names.
  extraVolumes: []
  extraVolumeMounts: []
  # resources, nodeSelector and tolerations also apply to the sidecar example. Memory grows with the connected
  # devices. Raise its limit with --max-connections, which is 16,384 unless extraArgs sets it.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []

backend:
  # The API for your app's backend (docs/reference/backend.md), as the ClusterIP Service NAME-backend on port 7404.
  enabled: false
  # A Secret whose entry `keys` has the lines `NAME KEY`. Nodes reload it.
  keysSecret: kindred-backend-keys
  # A kubernetes.io/tls Secret for this listener. By default it uses the node's certificate, which has the Service's
  # names if tls.source is helm or certManager.
  tlsSecret: ""
  # Turn TLS off, as inside a service mesh.
  plaintext: false
  # changesPerMinute and changesPerDay limit each key name, at each node.
  changesPerMinute: 60
  changesPerDay: 10000

# Webhook endpoints by name, as in `app: {url: "https://app.example.com/events", existingSecret: app-webhook}`. The
# Secret's entry `secret` has the `whsec_` lines. The optional caConfigMap has a private CA as ca.crt. The URL is stored
# in a ConfigMap. The optional list `types`, such as ["recovery.*"], selects the events. With several regions, give
# every release the same endpoints.
webhooks: {}

sidecarExample:
  # A Deployment in which NGINX checks tokens with the sidecar, on port 8080.
  enabled: false
  # An NGINX image that runs without root.
  proxyImage: nginxinc/nginx-unprivileged:1.28-alpine

backup:
  # The CronJob NAME-backup, which saves and verifies a backup.
  enabled: false
  # In UTC.
  schedule: "17 * * * *"
  # How many backups remain.
  keep: 48
  # Save each shard from its own node, in parallel, instead of one file. It needs cluster version 3.
  perShard: false
  # s3://BUCKET/PREFIX, or a directory under /backups together with existingClaim.
  location: ""
  # The volume claim to mount at /backups. A restore mounts it in every node's pod, so it must allow that.
  existingClaim: ""
  # A Secret whose entry `key` is the file that `kindred ctl backup key` wrote.
  keySecret: kindred-backup-key
  # A Secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # More AWS_* variables, by name.
  env: {}
  # serviceAccountAnnotations, podLabels and podAnnotations are for workload identity. A restore runs in the nodes'
  # pods, which then have them too, so the cloud role must trust the service accounts NAME-backup and NAME.
  serviceAccountAnnotations: {}
  podLabels: {}
  podAnnotations: {}
  # extraVolumes and extraVolumeMounts of backups and restores, as for a projected token.
  extraVolumes: []
  extraVolumeMounts: []
  # deadlineSeconds and resources limit one run.
  deadlineSeconds: 3000
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}

restore:
  # On installation, restore from backup.location instead of forming a new cluster.
  enabled: false
  # The backup to restore. The default is the newest.
  name: ""
  # The pods among which a per-shard backup is divided: NAME, or with several regions NAME=REGION. Set the same list
  # in every release. By default, the first pod restores everything.
  nodes: []
  # The cluster id that `kindred ctl backup verify` prints. It confirms that later writes are lost.
  acceptLoss: ""
  # To restore a cluster a second time: the incarnation of its last restore, from `kindred ctl backup list`.
  afterIncarnation: 0

networkPolicy:
  # Limits incoming connections only. The ports 7403 and 7480 stay open to all. The production profiles enable it.
  enabled: false
  # NetworkPolicy peers that may reach 7400, besides this release and the namespace's pods with kindred/client=true.
  clientsFrom: []
  # Peers that may reach 7404, besides the namespace's pods with kindred/backend=true.
  backendsFrom: []
  # Peers that may reach 7401, besides the namespace's nodes.
  nodesFrom: []
  # Peers that may reach the metrics ports.
  metricsFrom:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

monitoring:
  # podMonitor and prometheusRule are true, false, or auto: if the cluster has the Prometheus Operator's resource.
  podMonitor: auto
  prometheusRule: auto
  # Labels by which your Prometheus selects both.
  labels: {}
  # The scrape interval.
  interval: 15s
  # Where a browser finds your copy of this repository, for the alerts' links to docs/how-to/runbook.md.
  sourceUrl: https://example.invalid/kindred/blob/main
  # A ConfigMap with the dashboard, and the labels by which Grafana's dashboard sidecar finds it.
  dashboard:
    enabled: true
    labels: {grafana_dashboard: "1"}

otel:
  # OTEL_* variables for nodes, gateways and the sidecar, such as OTEL_EXPORTER_OTLP_ENDPOINT.
  env: {}
  # A Secret with more of them, such as OTEL_EXPORTER_OTLP_HEADERS.
  existingSecret: ""

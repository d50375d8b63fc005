# docs/how-to/kubernetes.md installs the chart, and profiles/ has starting points. An unknown value is an error.
# `make references` generates docs/reference/chart-values.md from the comments below.
#
# NAME is the release's name, with `-kindred` appended unless it contains that word. If `regions` is set, NAME is
# the region's `prefix`, or kindred-REGION. It has at most 40 characters.

image:
  # -- The server image, without its tag. No image is published, so push the release's image to your registry.
  repository: kindred
  # -- The image's tag. Empty means the chart's `appVersion`.
  tag: ""
  # -- When Kubernetes pulls the image: `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent
  # -- Names of the Secrets with the registry's credentials.
  pullSecrets: []

# -- The number of nodes in this release. A cluster of one node tolerates no failure, and one of three tolerates one. A
# cluster has at most 256. To change the number, see docs/how-to/kubernetes.md#scale.
replicas: 3
# -- This release's region: up to 32 lowercase letters, digits and hyphens. It cannot change.
region: main
# -- All regions of a cluster that has several. You can append a region, but not remove or reorder any. Each entry has a
# `name`. It may have `replicas`, if that region's number differs, and the `domain` under which its pods' names resolve.
# If the first region was installed without this list, its entry needs its `NAME` as `prefix`. See
# docs/how-to/kubernetes.md#run-in-several-regions and docs/how-to/kubernetes.md#add-a-region.
regions: []
# -- How many shards each region starts with, from 1 to 100. With more than three nodes, use the number of nodes in a
# region. The value cannot change, but you can split shards later.
shardsPerRegion: 1
# -- The cluster id that devices see, as 32 hexadecimal digits. Set it only to import another cluster's export. If it is
# empty, the cluster generates its id.
clusterId: ""
# -- The DNS domain of the Kubernetes cluster. It completes the Services' names in the nodes' certificate.
clusterDomain: cluster.local

# -- More sections of the nodes' configuration, such as `tokens: {issuer: "https://id.example.com"}`. You can set
# `tokens`, `accounts`, `account_recovery`, `events`, `limits`, `admission`, `raft`, `placement` and `telemetry`. A
# change restarts the nodes. See docs/reference/configuration.md.
config:
  telemetry:
    log_format: json

nodes:
  # -- CPU and memory of each node, and of its init container during a restore. See docs/how-to/deploy.md#sizing.
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  storage:
    # -- The size of each node's volume. An upgrade alone cannot change it. See
    # docs/how-to/kubernetes.md#grow-the-volumes.
    size: 20Gi
    # -- The volumes' storage class. Empty means the default class.
    className: ""
  # -- Whether the nodes run on separate machines: `required`, `preferred` or `none`. With `required`, a pod stays
  # `Pending` until it has a machine of its own.
  antiAffinity: required
  # -- Labels that a machine must have to run a node. With several regions, use it to keep the release in its region.
  nodeSelector: {}
  # -- Taints that the nodes' pods tolerate, as in a pod's spec.
  tolerations: []
  # -- The PriorityClass of the nodes' pods. Empty means the default priority.
  priorityClassName: ""
  # -- More annotations for the nodes' pods. They can override the chart's `prometheus.io` annotations.
  podAnnotations: {}
  # -- Environment variables of the nodes, by name. They can set keys that `config` cannot, as in
  # `KINDRED_CLUSTER__SPLIT_ABOVE: 2GiB`.
  env: {}
  # -- Whether each node reads its zone from its machine's label: `true`, `false` or `auto`. Before Kubernetes 1.35,
  # nodes need this to spread a shard's voters over zones. It creates a ClusterRole that may get Nodes. With `auto`, a
  # new installation has the lookup if `scaleGuard.enabled` is set, and an upgrade never turns it on.
  zoneLookup: auto
  # -- More volumes for the nodes' pods, as in a pod's `volumes`.
  extraVolumes: []
  # -- Where a node mounts `nodes.extraVolumes`, as in a container's `volumeMounts`.
  extraVolumeMounts: []

# -- How long a stopping node or gateway keeps serving, so that Kubernetes can first remove it from its Service. The
# range is 1 to 45.
preStopSeconds: 5

service:
  # -- The type of the nodes' Service `NAME`: `ClusterIP`, `NodePort` or `LoadBalancer`. It serves gRPC on port 7400,
  # and the public keys on 7403.
  type: ClusterIP
  # -- Annotations of the nodes' Service, such as those that request an internal load balancer.
  annotations: {}

bootstrap:
  # -- Whether the installation runs a Job that forms a new cluster: `true`, `false`, or `auto` to run it if Helm
  # can see that the nodes are not installed yet. Argo CD and `helm template` cannot. With those, `true` renders the Job
  # every time, so use it only for a disposable cluster.
  enabled: auto

scaleGuard:
  # -- Installs two admission policies that protect the quorum. One refuses `kubectl scale` to fewer replicas. The other
  # holds a rolling update while a pod is unready. Both are cluster-scoped. See
  # docs/how-to/kubernetes.md#install-with-limited-rights.
  enabled: true

keys:
  # -- A Secret whose entry `keys` is the key-encryption key file from `kindred keys new`. If this is empty, the chart
  # generates the file once, and derives the keys of added regions from it. With several regions, each release may have
  # its own file.
  existingSecret: ""

tls:
  # -- Who issues the certificates for mutual TLS: `helm`, `certManager`, `csiDriverSpiffe` or `secrets`. See
  # docs/how-to/kubernetes.md#choose-who-issues-the-certificates.
  source: helm
  # -- The `DOMAIN` in the certificates' names, which are `node.DOMAIN`, `gateway.DOMAIN`, `operator.DOMAIN` and
  # `probe.DOMAIN`. Empty means `NAME.NAMESPACE.svc`. With `regions`, the first entry's `prefix` or else `kindred`
  # stands for `NAME`. All regions need the same value.
  identityDomain: ""
  roles:
    # -- DNS names or SPIFFE IDs of the certificates that count as nodes. A list that is not empty replaces the chart's
    # own names. See docs/how-to/deploy.md#map-names-to-roles.
    node: []
    # -- Like `tls.roles.node`, for the certificates of gateways and sidecars.
    gateway: []
    # -- Like `tls.roles.node`, for the certificates of operators and of the chart's Jobs.
    operator: []
    # -- Like `tls.roles.node`, for the certificates of probes.
    probe: []
  # -- A ConfigMap whose entry `ca.crt` has the trusted CAs, such as a bundle from trust-manager. If this is empty, pods
  # trust the `ca.crt` that comes with their certificate.
  trustConfigMap: ""
  helm:
    # -- The lifetime of the certificates that the chart generates, up to that of their CA, which is the default. Only
    # an upgrade in its second half renews them.
    days: 3650
    # -- Change this number to reissue the certificates at once.
    generation: 1
    # -- The number of the CA that issues the certificates. It must be in `tls.helm.trustedCAs`. To rotate the CA, see
    # docs/how-to/kubernetes.md#renew-the-certificates.
    issuingCA: 1
    # -- The numbers of up to four trusted CAs. The chart generates a CA for each new number.
    trustedCAs: [1]
  certManager:
    issuerRef:
      # -- The cert-manager issuer, which the source `certManager` requires. It must fill in `ca.crt`, as CA and Vault
      # issuers do.
      name: ""
      # -- The issuer's kind, such as `Issuer` or `ClusterIssuer`.
      kind: Issuer
      # -- The issuer's API group. Change it only for an external issuer.
      group: cert-manager.io
    # -- The lifetime of the certificates that cert-manager issues.
    duration: 2160h
  csiDriverSpiffe:
    # -- The trust domain with which csi-driver-spiffe was installed.
    trustDomain: cluster.local
  secrets:
    # -- With the source `secrets`, the Secret with the nodes' `tls.crt`, `tls.key` and `ca.crt`.
    node: ""
    # -- Like `tls.secrets.node`, for the public gateway and the sidecar example.
    gateway: ""
    # -- Like `tls.secrets.node`, for the client pod and the Jobs.
    operator: ""
    # -- Like `tls.secrets.node`, for the probe, which tells the nodes of its failures.
    probe: ""
    # -- Gives each node its own certificate. The nodes' Secret then has `ca.pem`, and `POD.pem` and `POD.key` for each
    # pod. A pod mounts only its own files, and needs a restart after a renewal.
    perPod: false

caBundle:
  # -- A ConfigMap with the private CAs of your identity provider, S3 server or public URL, in PEM. The public gateway,
  # the probe and every client of the bucket trust them besides the public CAs. Restart the gateway and the nodes after
  # a change.
  configMap: ""
  # -- The entry of `caBundle.configMap` that has the CAs.
  key: ca.crt

client:
  # -- Runs the client pod `NAME-client`, in which you run `kindred ctl` with `kubectl exec`. It has the operator's
  # certificate, and serves the console on port 7490.
  enabled: true

tools:
  # -- CPU and memory of the tool pods: the client pod, the Jobs that form and scale the cluster, and `helm test`.
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 512Mi}
  # -- Labels that a machine must have to run the tool pods and the backups.
  nodeSelector: {}
  # -- Taints that the tool pods and the backups tolerate.
  tolerations: []
  # -- How long `helm test` and the hooks that scale and add regions wait. Keep Helm's `--timeout` above it.
  timeout: 4m
  # -- More volumes for the tool pods. Backups use `backup.extraVolumes` instead.
  extraVolumes: []
  # -- Where the tool pods mount `tools.extraVolumes`.
  extraVolumeMounts: []

gateway:
  # -- Runs the public gateway for browsers and phones, as the Deployment and Service `NAME-gateway`. It needs either
  # all three values of `gateway.jwt`, or `gateway.openRegistration`. See docs/how-to/run-the-public-gateway.md.
  enabled: false
  # -- The number of gateway pods. See docs/how-to/deploy.md#connected-devices.
  replicas: 2
  jwt:
    # -- The exact `iss` of your identity provider's JWTs, or a list of its spellings.
    issuer: ""
    # -- The value that a JWT's `aud` must contain, or a list of which it must contain one.
    audience: ""
    # -- The https URL of your identity provider's public keys.
    jwks: ""
    # -- The claim, such as `email`, that becomes the account's display name. Empty means none.
    nameClaim: ""
  # -- Runs without an identity provider, for a trial. Anyone can then register any unused account id, and account
  # recovery is refused.
  openRegistration: false
  # -- The URL that devices call and that their DPoP proofs name, or a list of URLs. If it is empty, the gateway uses
  # each request's `Host`.
  publicUrl: ""
  # -- The origins whose pages may call the gateway, such as `https://app.example.com`.
  allowOrigins: []
  # -- Addresses or networks of the proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` the gateway believes. An
  # Ingress or an HTTPRoute requires the proxy's pod network here, because all clients would share its rate limits.
  trustedProxies: []
  # -- Accepts a session token without a DPoP proof, for clients that cannot sign one. A copied token then works at the
  # gateway without the device's key.
  allowBearerTokens: false
  # -- Has no effect. The gateway requires DPoP unless you set `gateway.allowBearerTokens`.
  requireDpop: true
  # -- Serves a public status page for your users. See docs/how-to/run-the-public-gateway.md.
  statusPage: false
  # -- The header in which a proxy names the client's place, such as `Ghent, Belgium`. It needs
  # `gateway.trustedProxies`.
  locationHeader: ""
  # -- The path of a City or Country database (`.mmdb`) that names clients' places. Mount its directory with
  # `gateway.extraVolumeMounts`, without `subPath`, so that the gateway sees updates. Add twice the file's size to the
  # memory limit.
  geoDatabase: ""
  links:
    # -- Makes QR codes links to this URL, so that a phone's camera opens your app. The other values of `gateway.links`
    # need it. To let the gateway serve the link's page and the association files, list the URL's host in
    # `gateway.ingress.hosts` or `gateway.httpRoute.hostnames`.
    url: ""
    # -- The Android apps that open the link, each as `PACKAGE=SHA256` with the fingerprint of its signing certificate.
    androidApps: []
    # -- The Apple apps that open the link, each as `TEAMID.BUNDLE`.
    appleApps: []
    # -- The app's name on the link's page, which a phone without the app opens. It has at most 64 characters.
    appName: ""
    # -- The https URL to which the link's page sends people for the Android app.
    androidStoreUrl: ""
    # -- The https URL to which the link's page sends people for the iPhone app.
    appleStoreUrl: ""
  # -- A `kubernetes.io/tls` Secret with which the gateway serves HTTPS itself, as behind a LoadBalancer Service. If
  # this is empty, it serves plain HTTP.
  publicTlsSecret: ""
  # -- A Secret whose entry `key` has at least 32 random characters. The gateway's pods share it to accept each other's
  # DPoP nonces. If this is empty, the chart generates one.
  nonceKeySecret: ""
  # -- More flags of `kindred gateway`, such as `--max-connections=40000`. See docs/reference/cli.md.
  extraArgs: []
  service:
    # -- The type of the gateway's Service: `ClusterIP`, `NodePort` or `LoadBalancer`. The last two get
    # `externalTrafficPolicy: Local`, which keeps the client's address.
    type: ClusterIP
    # -- The port of the gateway's Service. The pods listen on 7480 whatever its value.
    port: 7480
    # -- Annotations of the gateway's Service, such as the settings of a cloud load balancer.
    annotations: {}
  ingress:
    # -- Publishes the gateway with an Ingress. It needs `gateway.trustedProxies`.
    enabled: false
    # -- The host names that the Ingress routes to the gateway. It needs at least one.
    hosts: []
    # -- The Ingress's `ingressClassName`. Empty means the default class.
    className: ""
    # -- The Ingress's `tls` list, whose entries have `hosts` and `secretName`.
    tls: []
    # -- More annotations for the Ingress. The chart sets those that keep ingress-nginx from buffering or ending
    # streams. Another controller may need its own.
    annotations: {}
  httpRoute:
    # -- Publishes the gateway with an HTTPRoute that has no request timeout. It needs Gateway API 1.2 or later,
    # and `gateway.trustedProxies`. With `gateway.publicTlsSecret`, add a BackendTLSPolicy yourself.
    enabled: false
    # -- The Gateways to which the route attaches, such as `[{name: edge}]`. It needs at least one.
    parentRefs: []
    # -- The host names that the route matches. Empty means all that the Gateway's listener accepts.
    hostnames: []
    # -- Annotations of the HTTPRoute.
    annotations: {}
    # -- Set this with Envoy Gateway, which otherwise serves only 1,024 connected devices per proxy. It creates a
    # BackendTrafficPolicy, which replaces that of the Gateway for this route.
    envoyPolicy: false
  # -- More volumes for the gateway's pods, such as one with the geolocation database.
  extraVolumes: []
  # -- Where the gateway mounts `gateway.extraVolumes`.
  extraVolumeMounts: []
  # -- CPU and memory of each gateway, and of the sidecar example. Memory grows with the connected devices, so check the
  # limit when you raise `--max-connections` from its default of 16,384.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 2Gi}
  # -- Labels that a machine must have to run a gateway or the sidecar example.
  nodeSelector: {}
  # -- Taints that the gateway and the sidecar example tolerate.
  tolerations: []

probe:
  # -- Runs `kindred probe` as the Deployment `NAME-probe`. It needs `probe.existingSecret`. See
  # docs/how-to/monitor.md#probe-from-outside.
  enabled: false
  # -- The gateway's public URL, which the pod must be able to reach. Empty means the first of `gateway.publicUrl`.
  url: ""
  # -- The origin of your web app, such as `https://app.example.com`. It is required, and not taken from
  # `gateway.allowOrigins`, so that the probe notices a mistake there.
  origin: ""
  # -- The test user's account id. The probe registers it if it is unused, so never name a person.
  account: kindred-probe
  # -- A Secret that you create and keep. Its entry `key` has at least 32 random characters. Depending on
  # `probe.login`, it also has the entry `token` or `client-secret`, which you can replace while the probe runs.
  existingSecret: kindred-probe
  # -- The test login: `oauth` for client credentials, `token` for a JWT in the Secret, or `none`. Use `none` with open
  # registration, or with a login flag in `probe.extraArgs`.
  login: none
  oauth:
    # -- The https URL of your identity provider's token endpoint.
    tokenUrl: ""
    # -- The OAuth client's id.
    clientId: ""
    # -- More parameters of the token request, such as `{audience: kindred}`.
    params: {}
  # -- A URL of your own API, which must answer a GET with the new session's token with a status of 2xx.
  apiUrl: ""
  # -- How often a round starts, up to `5m`. A longer interval delays the alert by the difference.
  interval: 30s
  # -- The time limit of a round, up to `60s`.
  timeout: 15s
  # -- More flags of `kindred probe`. See docs/reference/cli.md.
  extraArgs: []
  # -- More volumes for the probe's pod, such as a projected token.
  extraVolumes: []
  # -- Where the probe mounts `probe.extraVolumes`.
  extraVolumeMounts: []
  # -- CPU and memory of the probe.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}
  # -- Labels that a machine must have to run the probe.
  nodeSelector: {}
  # -- Taints that the probe tolerates.
  tolerations: []

oidc:
  # -- Runs the OpenID Connect provider as the Deployment and Service `NAME-oidc`, on port 7500. It needs
  # `backend.enabled` and `gateway.publicUrl`. See docs/how-to/kubernetes.md#run-the-openid-connect-provider.
  enabled: false
  # -- The provider's image, without its tag. The tag and the pull settings are those of `image`.
  repository: kindred-oidc
  # -- The provider's public URL, such as `https://login.example.com`. The chart's gateway allows its origin.
  issuer: ""
  # -- The provider's other settings, such as `clients` and `trusted_proxies`. They are stored in a ConfigMap, so write
  # each secret as `{env: NAME}`. See docs/how-to/log-in-with-oidc.md.
  config: {}
  # -- A Secret whose entries become the provider's environment. It has `KINDRED_BACKEND_KEY` and the clients' secrets.
  # With PostgreSQL, it also has `KINDRED_OIDC_DATABASE_URL`. Restart the provider after you change it.
  existingSecret: kindred-oidc
  # -- Where logins are stored: `sqlite`, on a volume that outlives the release, or `postgres`. Scheduled backups
  # include either.
  database: sqlite
  # -- The number of pods. More than one needs PostgreSQL.
  replicas: 1
  storage:
    # -- The size of the volume for SQLite.
    size: 1Gi
    # -- Its storage class. Empty means the default class.
    className: ""
  ingress:
    # -- Publishes the issuer's host and path with an Ingress. It needs `trusted_proxies` in `oidc.config`.
    enabled: false
    # -- The Ingress's `ingressClassName`. Empty means the default class.
    className: ""
    # -- The Ingress's `tls` list, whose entries have `hosts` and `secretName`.
    tls: []
    # -- Annotations for the Ingress.
    annotations: {}
  # -- CPU and memory of each pod.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  # -- Labels that a machine must have to run the provider.
  nodeSelector: {}
  # -- Taints that the provider tolerates.
  tolerations: []

backend:
  # -- Serves the API for your app's backend, at the ClusterIP Service `NAME-backend` on port 7404. See
  # docs/reference/backend.md.
  enabled: false
  # -- A Secret whose entry `keys` has one line for each API key: its name, a space and the key. You create it, and the
  # nodes do not start without it. They reload it when it changes.
  keysSecret: kindred-backend-keys
  # -- A `kubernetes.io/tls` Secret for the backend API. If this is empty, the API uses the nodes' certificate, which
  # has the Service's names if `tls.source` is `helm` or `certManager`.
  tlsSecret: ""
  # -- Serves the backend API without TLS, as inside a service mesh. It cannot be combined with `backend.tlsSecret`.
  plaintext: false
  # -- How many calls of `sign-out-all` and `delete-account` each key name may make in a minute, and separately of
  # `set-name`. Each node counts its own.
  changesPerMinute: 60
  # -- Like `backend.changesPerMinute`, for a day.
  changesPerDay: 10000

# -- Up to 16 webhook endpoints by name, as in
# `app: {url: "https://app.example.com/events", existingSecret: app-webhook}`. The Secret's entry `secret` has the
# `whsec_` lines that sign deliveries. The URL is stored in a ConfigMap, so put no credentials in it. The optional list
# `types`, such as `["recovery.*"]`, selects the events. The optional `caConfigMap` has a private CA as `ca.crt`. With
# several regions, give every release the same endpoints.
webhooks: {}

sidecarExample:
  # -- Runs an example Deployment in which NGINX, on port 8080, checks tokens with the sidecar. See
  # docs/how-to/integrate-a-gateway.md.
  enabled: false
  # -- The example's NGINX image, which must run without root.
  proxyImage: nginxinc/nginx-unprivileged:1.28-alpine

backup:
  # -- Where the backups and the log archive are stored, which you must set: `s3://BUCKET/PREFIX`, or a directory under
  # `/backups` together with `backup.existingClaim`. `none` declines backups, so that the loss of the nodes' volumes
  # loses every account. All regions need the same value. See docs/how-to/kubernetes.md#prepare-to-back-up.
  location: ""
  # -- Whether this release saves the backups, with the CronJob `NAME-backup` and at once with a Job: `true`, `false`,
  # or `auto` for the first region's release. `false` is only for a cluster in which another release saves them.
  enabled: auto
  # -- When backups run, in cron syntax and UTC. The log archive has the writes in between.
  schedule: "17 * * * *"
  # -- How many backups remain after each scheduled run, including the new one. Older parts of the log are deleted too.
  keep: 48
  # -- Always saves each shard from its own node, so that the backup can be restored onto several nodes. A large
  # cluster is saved that way even without this value.
  perShard: false
  # -- The volume claim that the nodes and the backups mount at `/backups`. It needs the access mode `ReadWriteMany`,
  # and storage that does not fail together with the nodes' volumes.
  existingClaim: ""
  # -- Confirms that all machines can write to `backup.existingClaim` at once, and skips the check of its access mode.
  # Set it with Argo CD or `helm template`, which cannot read the claim, or if Kubernetes has only one machine.
  sharedClaim: false
  # -- A Secret whose entry `key` is the file that `kindred ctl backup key` wrote. You create it.
  keySecret: kindred-backup-key
  # -- A Secret whose entries, such as `AWS_ACCESS_KEY_ID`, become environment variables of the nodes, backups and
  # restores. Restart the nodes after you change it.
  credentialsSecret: ""
  # -- More environment variables of the nodes, backups and restores, by name, such as `AWS_REGION`.
  env: {}
  # -- Annotations that give the service accounts `NAME` and `NAME-backup` a cloud role, for workload identity. The role
  # must trust both, in every region.
  serviceAccountAnnotations: {}
  # -- Labels for the pods of the nodes, backups and restores, as workload identity may need.
  podLabels: {}
  # -- Like `backup.podLabels`, for annotations.
  podAnnotations: {}
  # -- More volumes for the nodes, backups and restores, such as a projected token.
  extraVolumes: []
  # -- Where they mount `backup.extraVolumes`.
  extraVolumeMounts: []
  # -- How long one run may take, with its verification and retries, before Kubernetes stops it. The range is 60 to
  # 86400.
  deadlineSeconds: 3000
  # -- CPU and memory of a backup. A restore uses `nodes.resources`.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}

restore:
  # -- Makes the installation restore from `backup.location` instead of forming a new cluster. It has no effect on a
  # cluster that has started. See docs/how-to/kubernetes.md#restore.
  enabled: false
  # -- Makes the restore a drill: one node that contacts no other, sends no webhook and writes nothing to the location.
  # It cannot change after the installation. See docs/how-to/kubernetes.md#practise-a-restore.
  drill: false
  # -- The backup to restore, as `kindred ctl backup list` names it. Empty means the cluster's newest.
  name: ""
  # -- The pods among which a per-shard backup is divided, such as `[kindred-0, kindred-1]`. With several regions, write
  # each as `POD=REGION`, and set the same list in every release. If it is empty, the first pod restores everything.
  nodes: []
  # -- The cluster id that `kindred ctl backup verify` prints. A restore requires it, as your confirmation that the
  # writes which the location lacks are lost.
  acceptLoss: ""
  # -- To restore a cluster that was restored before, set this to the highest incarnation that `kindred ctl backup list`
  # shows. See docs/how-to/back-up-and-restore.md#restore-more-than-once.
  afterIncarnation: 0
  # -- Where the archived log is, if not where the nodes wrote it: a bucket, or a directory under `/backups` or
  # `backup.extraVolumeMounts`. To restore from a copy because the original is lost, set it to `backup.location`. That
  # undoes the sign-outs and locks since the copy was made.
  archive: ""
  # -- Restores the backup alone, because its archived log is lost or damaged. That undoes later sign-outs and locks.
  withoutArchive: false

networkPolicy:
  # -- Limits the incoming connections of nodes, gateways and the probe. The public keys (port 7403) and the public
  # gateway (7480) stay open to all. The profiles `one-region` and `several-regions` enable it.
  enabled: false
  # -- More NetworkPolicy peers that may call the nodes' gRPC API on port 7400. This release's pods always may, as may
  # the namespace's pods with the label `kindred/client=true`.
  clientsFrom: []
  # -- More peers that may call the backend API on port 7404. The namespace's pods with the label `kindred/backend=true`
  # always may.
  backendsFrom: []
  # -- More peers that may reach the nodes' peer port 7401, such as the pod networks of other regions. The namespace's
  # nodes always may.
  nodesFrom: []
  # -- The peers that may scrape metrics, on port 7402 of nodes and 7481 of gateways and the probe.
  metricsFrom:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

monitoring:
  # -- Whether to create a PodMonitor: `true`, `false`, or `auto` to create one if the Prometheus Operator's resource
  # type is installed.
  podMonitor: auto
  # -- Like `monitoring.podMonitor`, for the PrometheusRule with the alerts.
  prometheusRule: auto
  # -- The labels by which your Prometheus selects the PodMonitor and the PrometheusRule.
  labels: {}
  # -- How often the PodMonitor scrapes each pod.
  interval: 15s
  # -- The URL under which a browser finds your copy of Kindred's repository. The alerts and the dashboard link to the
  # runbook there. The default is a placeholder.
  sourceUrl: https://example.invalid/kindred/blob/main
  dashboard:
    # -- Creates the ConfigMap `NAME-dashboard` with the Grafana dashboard.
    enabled: true
    # -- The labels by which Grafana's dashboard sidecar finds that ConfigMap.
    labels: {grafana_dashboard: "1"}

otel:
  # -- `OTEL_*` variables of the nodes, the gateway and the sidecar, by name. `OTEL_EXPORTER_OTLP_ENDPOINT` turns
  # tracing on. See docs/how-to/monitor.md#send-traces.
  env: {}
  # -- A Secret with more such variables, for credentials in `OTEL_EXPORTER_OTLP_HEADERS`.
  existingSecret: ""

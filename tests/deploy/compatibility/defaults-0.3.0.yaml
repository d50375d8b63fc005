# The chart's default values in release 0.3.0. Never edit this file.
image:
  repository: kindred
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
replicas: 3
region: main
regions: []
shardsPerRegion: 1
clusterId: ""
clusterDomain: cluster.local
config:
  telemetry:
    log_format: json
nodes:
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  storage:
    size: 20Gi
    className: ""
  antiAffinity: required
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  env: {}
  zoneLookup: auto
  extraVolumes: []
  extraVolumeMounts: []
preStopSeconds: 5
service:
  type: ClusterIP
  annotations: {}
bootstrap:
  enabled: true
scaleGuard:
  enabled: true
keys:
  existingSecret: ""
tls:
  source: helm
  identityDomain: ""
  roles: {node: [], gateway: [], operator: []}
  trustConfigMap: ""
  helm:
    days: 365
    generation: 1
    issuingCA: 1
    trustedCAs: [1]
  certManager:
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}
    duration: 2160h
  csiDriverSpiffe:
    trustDomain: cluster.local
  secrets:
    node: ""
    gateway: ""
    operator: ""
    perPod: false
caBundle:
  configMap: ""
  key: ca.crt
client:
  enabled: true
tools:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  timeout: 4m
  extraVolumes: []
  extraVolumeMounts: []
gateway:
  enabled: false
  replicas: 2
  jwt: {issuer: "", audience: "", jwks: ""}
  openRegistration: false
  publicUrl: ""
  allowOrigins: []
  trustedProxies: []
  requireDpop: false
  locationHeader: ""
  geoDatabase: ""
  links:
    url: ""
    androidApps: []
    appleApps: []
    appName: ""
    androidStoreUrl: ""
    appleStoreUrl: ""
  publicTlsSecret: ""
  nonceKeySecret: ""
  extraArgs: []
  service:
    type: ClusterIP
    port: 7480
    annotations: {}
  ingress:
    enabled: false
    hosts: []
    className: ""
    tls: []
    annotations: {}
  httpRoute:
    enabled: false
    parentRefs: []
    hostnames: []
    annotations: {}
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
backend:
  enabled: false
  keysSecret: kindred-backend-keys
  tlsSecret: ""
  plaintext: false
  changesPerMinute: 60
  changesPerDay: 10000
webhooks: {}
sidecarExample:
  enabled: false
  proxyImage: nginxinc/nginx-unprivileged:1.28-alpine
backup:
  enabled: false
  schedule: "17 * * * *"
  keep: 48
  perShard: false
  location: ""
  existingClaim: ""
  keySecret: kindred-backup-key
  credentialsSecret: ""
  env: {}
  serviceAccountAnnotations: {}
  podLabels: {}
  podAnnotations: {}
  extraVolumes: []
  extraVolumeMounts: []
  deadlineSeconds: 3000
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}
restore:
  enabled: false
  name: ""
  nodes: []
  acceptLoss: ""
  afterIncarnation: 0
networkPolicy:
  enabled: false
  clientsFrom: []
  backendsFrom: []
  nodesFrom: []
  metricsFrom:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
monitoring:
  podMonitor: auto
  prometheusRule: auto
  labels: {}
  interval: 15s
  sourceUrl: https://example.invalid/kindred/blob/main
  dashboard:
    enabled: true
    labels: {grafana_dashboard: "1"}
otel:
  env: {}
  existingSecret: ""

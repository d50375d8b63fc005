# Installations written for the chart of release 0.3.0. Never edit this file.
# Each has `values`, and the `kinds` and `texts` that they render. Every word that starts with "my-" is rendered too.
kinds: [Certificate, CronJob, HTTPRoute, Ingress, NetworkPolicy, PodMonitor, PrometheusRule, StatefulSet]
texts: [--per-shard, --require-dpop, 10.9.0.0/16, 33Gi, 3001Mi, 3002Mi, 3003Mi, 3004Mi, 5 4 * * *, 999h, 47s, "7499",
  changes_per_minute = 71, changes_per_day = 7001, shards_per_region = 2, 000102030405060708090a0b0c0d0e0f, "2999",
  LoadBalancer, NodePort, Always, com.example.chat, ABCDE12345.com.example]
values:
  image: {repository: my-image, tag: my-tag, pullPolicy: Always, pullSecrets: [my-registry]}
  replicas: 5
  region: my-region
  shardsPerRegion: 2
  clusterId: 000102030405060708090a0b0c0d0e0f
  clusterDomain: my-domain.local
  config: {tokens: {issuer: "https://my-issuer.example"}}
  nodes:
    resources: {limits: {memory: 3001Mi}}
    storage: {size: 33Gi, className: my-disks}
    antiAffinity: preferred
    nodeSelector: {pool: my-node-pool}
    tolerations: [{key: my-node-taint, operator: Exists}]
    priorityClassName: my-priority
    podAnnotations: {note: my-node-note}
    env: {NOTE: my-node-variable}
    zoneLookup: true
    extraVolumes: [{name: extra, configMap: {name: my-node-volume}}]
    extraVolumeMounts: [{name: extra, mountPath: /my-node-mount}]
  preStopSeconds: 7
  service: {type: NodePort, annotations: {note: my-service-note}}
  tls:
    source: certManager
    identityDomain: my-identities.example
    roles: {node: [my-node.example], gateway: [my-gateway.example], operator: [my-operator.example]}
    trustConfigMap: my-trust
    certManager: {issuerRef: {name: my-ca, kind: ClusterIssuer, group: my-group.example}, duration: 999h}
  caBundle: {configMap: my-bundle, key: my-roots.pem}
  tools:
    resources: {limits: {memory: 3002Mi}}
    nodeSelector: {pool: my-tool-pool}
    tolerations: [{key: my-tool-taint, operator: Exists}]
    timeout: 3m
    extraVolumes: [{name: tool, configMap: {name: my-tool-volume}}]
    extraVolumeMounts: [{name: tool, mountPath: /my-tool-mount}]
  gateway:
    enabled: true
    replicas: 4
    jwt: {issuer: "https://my-login.example/", audience: my-audience, jwks: "https://my-jwks.example/keys"}
    publicUrl: https://my-public.example
    allowOrigins: ["https://my-origin.example"]
    trustedProxies: [10.9.0.0/16]
    requireDpop: true
    locationHeader: my-location
    geoDatabase: /my-places.mmdb
    links:
      url: https://my-links.example/link
      androidApps: ["com.example.chat=ABABABABABABABABABABABABABABABABABABABABABABABABABABABABABABABAB"]
      appleApps: [ABCDE12345.com.example]
      appName: my-app
      androidStoreUrl: https://my-android-store.example
      appleStoreUrl: https://my-apple-store.example
    publicTlsSecret: my-public-tls
    nonceKeySecret: my-nonce-key
    extraArgs: ["--allow-origin=https://my-argument.example"]
    service: {type: LoadBalancer, port: 7499, annotations: {note: my-gateway-note}}
    ingress:
      enabled: true
      hosts: [my-ingress.example]
      className: my-ingress-class
      tls: [{secretName: my-ingress-tls}]
      annotations: {note: my-ingress-note}
    httpRoute:
      enabled: true
      parentRefs: [{name: my-parent}]
      hostnames: [my-route.example]
      annotations: {note: my-route-note}
    extraVolumes: [{name: extra, configMap: {name: my-gateway-volume}}]
    extraVolumeMounts: [{name: extra, mountPath: /my-gateway-mount}]
    resources: {limits: {memory: 3003Mi}}
    nodeSelector: {pool: my-gateway-pool}
    tolerations: [{key: my-gateway-taint, operator: Exists}]
  backend: {enabled: true, keysSecret: my-api-keys, tlsSecret: my-api-tls, changesPerMinute: 71, changesPerDay: 7001}
  webhooks: {app: {url: "https://my-webhook.example", existingSecret: my-webhook-secret, caConfigMap: my-webhook-ca}}
  sidecarExample: {enabled: true, proxyImage: my-proxy}
  backup:
    enabled: true
    schedule: 5 4 * * *
    keep: 12
    perShard: true
    location: s3://my-bucket/kindred
    keySecret: my-backup-key
    credentialsSecret: my-backup-credentials
    env: {AWS_REGION: my-backup-variable}
    serviceAccountAnnotations: {note: my-backup-role}
    podLabels: {note: my-backup-label}
    podAnnotations: {note: my-backup-note}
    extraVolumes: [{name: extra, configMap: {name: my-backup-volume}}]
    extraVolumeMounts: [{name: extra, mountPath: /my-backup-mount}]
    deadlineSeconds: 2999
    resources: {limits: {memory: 3004Mi}}
  networkPolicy:
    enabled: true
    clientsFrom: [{podSelector: {matchLabels: {app: my-clients}}}]
    backendsFrom: [{podSelector: {matchLabels: {app: my-backends}}}]
    nodesFrom: [{podSelector: {matchLabels: {app: my-peers}}}]
    metricsFrom: [{podSelector: {matchLabels: {app: my-scraper}}}]
  monitoring:
    podMonitor: true
    prometheusRule: true
    labels: {release: my-prometheus}
    interval: 47s
    sourceUrl: https://my-source.example
    dashboard: {enabled: true, labels: {folder: my-dashboards}}
  otel: {env: {OTEL_SERVICE_NAME: my-traces}, existingSecret: my-otel-secret}
---
kinds: [Deployment, StatefulSet]
texts: [--open-registration, kindred-1=main, 0f0e0d0c0b0a09080706050403020100, --after-incarnation, plaintext = true]
values:
  keys: {existingSecret: my-keys}
  tls: {source: secrets, secrets: {node: my-node-tls, gateway: my-gateway-tls, operator: my-operator-tls, perPod: true}}
  gateway: {enabled: true, openRegistration: true}
  backend: {enabled: true, plaintext: true}
  backup: {location: /backups/my-directory, existingClaim: my-claim}
  restore:
    enabled: true
    name: my-backup
    nodes: [kindred-0=main, kindred-1=main]
    acceptLoss: 0f0e0d0c0b0a09080706050403020100
    afterIncarnation: 16
---
kinds: [StatefulSet]
texts: [spiffe.csi.cert-manager.io]
values:
  region: my-east
  regions: [{name: my-east, replicas: 3}, {name: my-west, replicas: 2, domain: my-west-domain.example}]
  keys: {existingSecret: my-keys}
  tls: {source: csiDriverSpiffe, csiDriverSpiffe: {trustDomain: my-trust-domain.example}}
  bootstrap: {enabled: false}
  scaleGuard: {enabled: false}
  client: {enabled: false}

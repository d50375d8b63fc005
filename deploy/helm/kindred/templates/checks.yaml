{{- /* Renders nothing. Rejects combinations of values that the schema cannot explain well. */}}
{{- range .Values.regions }}
  {{- if and $.Release.IsInstall (not $.Values.restore.drill) (eq .name $.Values.region) .replicas (ne (int .replicas) (int $.Values.replicas)) }}
    {{- fail (printf "replicas must equal the replicas of %s in regions, because all regions need the same list of nodes to form a cluster" .name) }}
  {{- end }}
{{- end }}
{{- if gt (include "kindred.peers" . | fromJson | len) 256 }}
  {{- fail "a cluster has at most 256 nodes: lower replicas" }}
{{- end }}

{{- with .Values.gateway }}
  {{- $jwt := values .jwt | compact | len }}
  {{- if and .enabled (ne $jwt (ternary 0 3 .openRegistration)) }}
    {{- fail "the gateway needs either gateway.jwt.issuer, audience and jwks, or gateway.openRegistration" }}
  {{- end }}
  {{- if and .enabled (.links | default dict | values | compact) (not (.links).url) }}
    {{- fail "the other settings of gateway.links need gateway.links.url" }}
  {{- end }}
  {{- if and .enabled (or (.ingress).enabled (.httpRoute).enabled) (not .trustedProxies) }}
    {{- fail "the gateway is behind a proxy that it does not trust, so all clients would share one address and its rate limits: list the proxy's pod network in gateway.trustedProxies" }}
  {{- end }}
  {{- if and .enabled .locationHeader (not .trustedProxies) }}
    {{- fail "gateway.locationHeader is believed only from a proxy: list it in gateway.trustedProxies" }}
  {{- end }}
{{- end }}

{{- if and .Values.backend.plaintext .Values.backend.tlsSecret }}
  {{- fail "backend.plaintext and backend.tlsSecret contradict each other: remove one" }}
{{- end }}

{{- $live := include "kindred.liveNodes" . | fromJson }}
{{- $running := dig "spec" "replicas" 0 $live | int }}
{{- $installed := dig "metadata" "annotations" "kindred/replicas" "0" $live | int }}
{{- if and (not $running) (lt (int .Values.replicas) $installed) }}
  {{- fail (printf "the nodes are stopped, so none can be decommissioned: start all %d first" $installed) }}
{{- end }}
{{- if and .Release.IsInstall (gt $running (int .Values.replicas)) }}
  {{- fail (printf "%d nodes are running: install with replicas=%d, and scale down afterwards" $running $running) }}
{{- end }}
{{- with include "kindred.lastClaim" . }}
  {{- if and (not $running) (ge (atoi .) (int $.Values.replicas)) }}
    {{- fail (printf "the claim data-%s-%s may hold votes: set replicas=%d and scale down afterwards, or delete that claim if its node was decommissioned" (include "kindred.name" $) . (add1 (atoi .))) }}
  {{- end }}
{{- end }}

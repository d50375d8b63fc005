{{- /* The CAs and certificates of tls.source `helm`. They share a file because each is generated once per rendering. */}}
{{- if eq .Values.tls.source "helm" }}
{{- $settings := .Values.tls.helm }}
{{- $issuing := toString (int $settings.issuingCA) }}
{{- $trusted := list }}
{{- range $settings.trustedCAs }}{{ $trusted = append $trusted (toString (int .)) }}{{ end }}
{{- if not (has $issuing $trusted) }}
  {{- fail "tls.helm.trustedCAs must contain tls.helm.issuingCA" }}
{{- end }}

{{- /* Pods see a changed Secret at different times, so the old and the new state must accept each other. */}}
{{- $node := include "kindred.lookup" (list . "v1" "Secret" (include "kindred.tlsSecret" (list . "node"))) | fromJson }}
{{- $previous := dig "metadata" "annotations" dict $node }}
{{- with get $previous "kindred/issuing-ca" }}
  {{- if not (has $issuing (get $previous "kindred/trusted-cas" | splitList ",")) }}
    {{- fail (printf "the pods do not trust CA %s yet: first add it to tls.helm.trustedCAs, in an upgrade of its own" $issuing) }}
  {{- else if not (has . $trusted) }}
    {{- fail (printf "the pods still have certificates from CA %s: first change tls.helm.issuingCA, in an upgrade of its own" .) }}
  {{- end }}
{{- end }}

{{- $bundle := "" }}
{{- $issuer := "" }}
{{- range $number := $trusted }}
  {{- $name := printf "%s-ca-%s" (include "kindred.sharedName" $) $number }}
  {{- $live := include "kindred.lookup" (list $ "v1" "Secret" $name) | fromJson }}
  {{- $ca := "" }}
  {{- if $live }}
    {{- $ca = buildCustomCert (get $live.data "tls.crt") (get $live.data "tls.key") }}
  {{- else if not (include "kindred.isFirstRegion" $) }}
    {{- fail (printf "the Secret %s is missing: install or upgrade the first region first, and copy the Secret from there" $name) }}
  {{- else if has $number (get $previous "kindred/trusted-cas" | splitList ",") }}
    {{- fail (printf "the Secret %s is missing, but the pods trust that CA: create it again from your copy" $name) }}
  {{- else }}
    {{- $ca = genCA $name 3650 }}
  {{- end }}
  {{- $bundle = printf "%s%s\n" $bundle (trim $ca.Cert) }}
  {{- if eq $number $issuing }}{{ $issuer = $ca }}{{ end }}
  {{- if or (not $live) (include "kindred.isOwned" (list $ $live)) }}
---
# No pod mounts this Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "kindred.labels" (list $ "kindred") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
immutable: true
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
  {{- end }}
{{- end }}

{{- range $role := include "kindred.issuedRoles" . | fromJsonArray }}
  {{- $names := include "kindred.dnsNames" (list $ $role) | fromJsonArray }}
  {{- $inputs := list $issuer.Cert $names $settings.generation $settings.days | toJson | sha256sum }}
  {{- $live := include "kindred.lookup" (list $ "v1" "Secret" (include "kindred.tlsSecret" (list $ $role))) | fromJson }}
  {{- $renewAfter := dig "metadata" "annotations" "kindred/renew-after" "0" $live | int64 }}
  {{- $now := now | unixEpoch | int64 }}
  {{- $data := $live.data }}
  {{- if or (ne $inputs (dig "metadata" "annotations" "kindred/inputs" "" $live)) (ge $now $renewAfter) }}
    {{- $issued := genSignedCert (first $names | trunc 64) nil $names (int $settings.days) $issuer }}
    {{- $data = dict "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) }}
    {{- /* Half of the lifetime, in seconds. */}}
    {{- $renewAfter = add $now (mul $settings.days 43200) }}
  {{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kindred.metadata" (list $ "kindred" (printf "-%s-tls" $role)) | nindent 2 }}
  annotations:
    kindred/inputs: {{ quote $inputs }}
    kindred/renew-after: {{ quote $renewAfter }}
    kindred/issuing-ca: {{ quote $issuing }}
    kindred/trusted-cas: {{ join "," $trusted | quote }}
type: {{ include "kindred.secretType" (list $ $live "kubernetes.io/tls") }}
data:
  tls.crt: {{ get $data "tls.crt" }}
  tls.key: {{ get $data "tls.key" }}
  ca.crt: {{ b64enc $bundle }}
{{- end }}
{{- end }}

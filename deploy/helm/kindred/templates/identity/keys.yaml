{{- /*
Data is unreadable without these keys, so they are generated only for an empty installation. The Secret is immutable
because `helm template` cannot look it up: applying a second rendering fails instead of replacing the keys.
*/}}
{{- if not .Values.keys.existingSecret }}
{{- $name := include "kindred.keysSecret" . }}
{{- $live := include "kindred.lookup" (list . "v1" "Secret" $name) | fromJson }}
{{- $file := dig "data" "keys" "" $live | b64dec }}
{{- if not $live }}
  {{- if not (include "kindred.isFirstRegion" .) }}
    {{- fail (printf "the Secret %s is missing: install the first region first, and copy the Secret from there" $name) }}
  {{- else if .Values.restore.enabled }}
    {{- fail (printf "a restore needs the original key file: create the Secret %s from it, or set keys.existingSecret" $name) }}
  {{- else if or (include "kindred.lastClaim" .) (include "kindred.liveNodes" . | fromJson) }}
    {{- fail (printf "the Secret %s is missing, and new keys could not read the existing volumes: create it from your copy of the key file, or delete the claims data-%s-N to start again" $name (include "kindred.name" .)) }}
  {{- end }}
  {{- $file = "kindred-key-encryption-keys 1\n" }}
  {{- range include "kindred.regions" . | fromJsonArray }}
    {{- $file = printf "%s%s %s\n" $file . (randBytes 32 | b64dec | printf "%x") }}
  {{- end }}
{{- end }}
{{- if or (not $live) (include "kindred.isOwned" (list . $live)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kindred.labels" (list . "kindred") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  keys: {{ b64enc $file }}
{{- end }}
{{- end }}
{{- with include "kindred.extendedKeys" . }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kindred.metadata" (list $ "kindred" "-extended-keys") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  keys: {{ b64enc . }}
{{- end }}

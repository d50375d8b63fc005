{{- $monitoring := .Values.monitoring }}
{{- $placeholder := "https://example.invalid/kindred/blob/main" }}
{{- $source := trimSuffix "/" $monitoring.sourceUrl }}
{{- $wanted := dict }}
{{- range $kind, $value := dict "PodMonitor" $monitoring.podMonitor "PrometheusRule" $monitoring.prometheusRule }}
  {{- $isKnown := $.Capabilities.APIVersions.Has (printf "monitoring.coreos.com/v1/%s" $kind) }}
  {{- $_ := set $wanted $kind (ternary $isKnown $value (eq (toString $value) "auto")) }}
{{- end }}
{{- $metadata := include "kindred.metadata" (list . "kindred" "") | fromYaml }}
{{- $_ := mergeOverwrite $metadata.labels $monitoring.labels }}
{{- if $wanted.PodMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  # The job is kindred, kindred-gateway, kindred-probe or kindred-sidecar-example.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/part-of: {{ include "kindred.name" . }}
  podMetricsEndpoints:
    - port: operations
      path: /metrics
      interval: {{ quote $monitoring.interval }}
{{- end }}
{{- if $wanted.PrometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- toYaml $metadata | nindent 2 }}
spec: {{- .Files.Get "files/alerts.yaml" | replace $placeholder $source | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard.enabled }}
{{- $metadata = include "kindred.metadata" (list . "kindred" "-dashboard") | fromYaml }}
{{- $_ := mergeOverwrite $metadata.labels $monitoring.dashboard.labels }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- toYaml $metadata | nindent 2 }}
data:
  kindred.json: {{ .Files.Get "files/dashboard.json" | replace $placeholder $source | toJson }}
{{- end }}

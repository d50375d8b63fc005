{{/* The backend listener and the webhooks. */}}
{{- define "kindred.backendSettings" -}}
{{- if .Values.backend.enabled }}
{{- with .Values.backend }}

[backend]
keys = "/etc/kindred/backend/keys"
{{- if .tlsSecret }}
certificate = "/etc/kindred/backend-tls/tls.crt"
key = "/etc/kindred/backend-tls/tls.key"
{{- end }}
plaintext = {{ .plaintext }}
changes_per_minute = {{ .changesPerMinute | int }}
changes_per_day = {{ .changesPerDay | int }}
{{- end }}
{{- end }}
{{- range $name, $webhook := .Values.webhooks }}

[webhooks.{{ $name }}]
url = {{ toJson $webhook.url }}
secret = "/etc/kindred/webhooks/{{ $name }}/secret"
{{- with $webhook.types }}
types = {{ toJson . }}
{{- end }}
{{- if $webhook.caConfigMap }}
ca = "/etc/kindred/webhook-cas/{{ $name }}/ca.crt"
{{- end }}
{{- end }}
{{- end }}

{{/* The files that those settings name, as JSON: a list of volumes, each with its `mountPath`. */}}
{{- define "kindred.backendFiles" -}}
{{- $files := list -}}
{{- $secrets := list -}}
{{- if .Values.backend.enabled -}}
  {{- $secrets = append $secrets (list "backend" "backend" .Values.backend.keysSecret) -}}
  {{- with .Values.backend.tlsSecret }}{{ $secrets = append $secrets (list "backend-tls" "backend-tls" .) }}{{ end -}}
{{- end -}}
{{- range $name, $webhook := .Values.webhooks -}}
  {{- $secrets = append $secrets (list (print "webhook-" $name) (print "webhooks/" $name) $webhook.existingSecret) -}}
  {{- with $webhook.caConfigMap -}}
    {{- $volume := dict "name" (print "ca-of-webhook-" $name) "configMap" (dict "name" .) -}}
    {{- $files = append $files (dict "volume" $volume "mountPath" (print "/etc/kindred/webhook-cas/" $name)) -}}
  {{- end -}}
{{- end -}}
{{- range $secrets -}}
  {{- $volume := dict "name" (first .) "secret" (dict "secretName" (last .) "defaultMode" 0400) -}}
  {{- $files = append $files (dict "volume" $volume "mountPath" (print "/etc/kindred/" (index . 1))) -}}
{{- end -}}
{{- toJson $files -}}
{{- end }}

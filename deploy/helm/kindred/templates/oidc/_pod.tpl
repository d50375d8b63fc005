{{/* Not empty if the provider keeps its database on a volume. */}}
{{- define "kindred.oidcHasVolume" -}}
{{ if eq .Values.oidc.database "sqlite" }}true{{ end }}
{{- end }}

{{/* The file in which the provider's database passes to a backup, or from one. */}}
{{- define "kindred.oidcStateFile" -}}
/var/lib/kindred-oidc-state/database
{{- end }}

{{- define "kindred.oidcStateMount" -}}
{name: oidc-state, mountPath: {{ include "kindred.oidcStateFile" . | dir }}}
{{- end }}

{{/* Takes the root, a command of `kindred-oidc` and its flags. */}}
{{- define "kindred.oidcContainer" -}}
{{- $ := first . -}}
{{- $oidc := $.Values.oidc -}}
{{- $secret := $oidc.existingSecret -}}
{{- $hasVolume := not (empty (include "kindred.oidcHasVolume" $)) -}}
{{ include "kindred.container" (list $ $oidc.resources $oidc.repository) }}
args: {{ append (rest .) "--config=/etc/kindred/oidc/config.json" | toJson }}
{{ include "kindred.envFrom" (list $secret) }}
env:
  # Named one by one, so that a Secret without them keeps the pod from starting.
  {{- range ternary (list "KINDRED_BACKEND_KEY") (list "KINDRED_BACKEND_KEY" "KINDRED_OIDC_DATABASE_URL") $hasVolume }}
  - name: {{ . }}
    valueFrom:
      secretKeyRef: {name: {{ quote $secret }}, key: {{ . }}}
  {{- end }}
  {{- if $.Values.caBundle.configMap }}
  - name: NODE_EXTRA_CA_CERTS
    value: /etc/kindred/ca-bundle/{{ $.Values.caBundle.key }}
  {{- end }}
volumeMounts:
  - {name: oidc-config, mountPath: /etc/kindred/oidc, readOnly: true}
  {{- if $hasVolume }}
  - {name: logins, mountPath: /var/lib/kindred-oidc}
  {{- end }}
  {{- if include "kindred.oidcTrust" $ | fromJson }}
  - {name: oidc-trust, mountPath: /etc/kindred/trust, readOnly: true}
  {{- end }}
  {{- if ne (index . 1) "serve" }}
  - {{ include "kindred.oidcStateMount" $ }}
  {{- end }}
  {{- include "kindred.caMount" $ | indent 2 }}
{{- end }}

{{/* The volumes of that container, without the CA bundle and the state file's. */}}
{{- define "kindred.oidcVolumes" -}}
{{- $name := printf "%s-oidc" (include "kindred.name" .) -}}
- name: oidc-config
  configMap: {name: {{ $name }}}
{{- if include "kindred.oidcHasVolume" . }}
- name: logins
  persistentVolumeClaim: {claimName: {{ $name }}}
{{- end }}
{{- with include "kindred.oidcTrust" . | fromJson }}
- {{ toJson . }}
{{- end }}
{{- end }}

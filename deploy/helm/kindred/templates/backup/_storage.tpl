{{/* Access to `backup.location`. The conditions return an empty string for "no". */}}

{{- define "kindred.hasLocation" -}}
{{ if not (has .Values.backup.location (list "" "none")) }}true{{ end }}
{{- end }}

{{/* Whether the nodes write the log archive. A drill must not write to the location of the cluster that it copies. */}}
{{- define "kindred.archives" -}}
{{ if not .Values.restore.drill }}{{ include "kindred.hasLocation" . }}{{ end }}
{{- end }}

{{/* Whether this release has the Jobs that save backups. */}}
{{- define "kindred.savesBackups" -}}
{{- $setting := toString .Values.backup.enabled -}}
{{- if or (eq $setting "true") (and (eq $setting "auto") (include "kindred.isFirstRegion" .)) -}}
  {{- include "kindred.archives" . -}}
{{- end -}}
{{- end }}

{{/* Whether some container of the nodes' pods reads or writes the location. */}}
{{- define "kindred.nodesUseLocation" -}}
{{ or (include "kindred.archives" .) (include "kindred.restores" .) }}
{{- end }}

{{/*
The variables besides those of `backup.credentialsSecret`, as JSON. Unlike SSL_CERT_FILE, AWS_CA_BUNDLE does not make a
node trust these CAs for its webhooks.
*/}}
{{- define "kindred.storageEnv" -}}
{{- $variables := deepCopy .Values.backup.env -}}
{{- if and .Values.caBundle.configMap (not $variables.AWS_CA_BUNDLE) -}}
  {{- $_ := set $variables "AWS_CA_BUNDLE" (print "/etc/kindred/ca-bundle/" .Values.caBundle.key) -}}
{{- end -}}
{{- toJson $variables -}}
{{- end }}

{{/* This template and the next three continue a YAML list. Their callers add the extra volumes and mounts. */}}
{{- define "kindred.storageMounts" -}}
{{- if .Values.backup.existingClaim }}
- name: backups
  mountPath: /backups
{{- end }}
{{- include "kindred.caMount" . }}
{{- end }}

{{- define "kindred.storageVolumes" -}}
{{- with .Values.backup.existingClaim }}
- name: backups
  persistentVolumeClaim:
    claimName: {{ quote . }}
{{- end }}
{{- include "kindred.caVolume" . }}
{{- end }}

{{- define "kindred.backupKeyMount" }}
- name: backup-key
  mountPath: /etc/kindred/backup
  readOnly: true
{{- end }}

{{- define "kindred.backupKeyVolume" }}
- name: backup-key
  secret:
    secretName: {{ quote .Values.backup.keySecret }}
    defaultMode: 0400
{{- end }}

{{- define "kindred.restoredCluster" -}}
{{ required "a restore needs restore.acceptLoss: the cluster id that `kindred ctl backup verify` prints" .Values.restore.acceptLoss }}
{{- end }}

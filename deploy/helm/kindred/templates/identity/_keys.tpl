{{/*
The generated key file with a key for each region that was appended since, or nothing if it needs none.

A new key is a hash of all keys before it. Every release therefore computes the same one, a rollback cannot lose it, and
the copy that was saved at the installation still restores. A file from `kindred keys` has a comment line, and is left
alone: it may lack a region on purpose.
*/}}
{{- define "kindred.extendedKeys" -}}
{{- if and .Values.regions (not .Values.keys.existingSecret) -}}
  {{- $live := include "kindred.lookup" (list . "v1" "Secret" (include "kindred.keysSecret" .)) | fromJson -}}
  {{- $original := dig "data" "keys" "" $live | b64dec | trim -}}
  {{- $file := $original -}}
  {{- if regexMatch `^kindred-key-encryption-keys 1(\n[-a-z0-9]+ [0-9a-f]{64})+$` $file -}}
    {{- range include "kindred.regions" . | fromJsonArray -}}
      {{- if not (contains (printf "\n%s " .) $file) -}}
        {{- /* Hashed twice, so that a length extension of one key does not yield the next. */ -}}
        {{- $file = printf "%s\n%s %s" $file . (printf "%s\n%s" $file . | sha256sum | sha256sum) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- if ne $file $original }}{{ println $file }}{{ end -}}
{{- end -}}
{{- end }}

{{- define "kindred.mountedKeysSecret" -}}
{{- if include "kindred.extendedKeys" . -}}
  {{- include "kindred.name" . }}-extended-keys
{{- else -}}
  {{- include "kindred.keysSecret" . -}}
{{- end -}}
{{- end }}

{{/* The prefix of this release's objects, and of its nodes' names. */}}
{{- define "kindred.name" -}}
{{- $name := .Release.Name -}}
{{- if .Values.regions -}}
  {{- $name = get (include "kindred.prefixes" . | fromJson) .Values.region | default "kindred" -}}
{{- else if not (contains "kindred" $name) -}}
  {{- $name = printf "%s-kindred" $name -}}
{{- end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" $name) -}}
  {{- fail (printf "%q cannot prefix object names: choose a release name that gives at most 40 letters, digits and hyphens, starting with a letter" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The `kindred.name` of each entry of `regions`, by region, as JSON. */}}
{{- define "kindred.prefixes" -}}
{{- $prefixes := dict -}}
{{- range .Values.regions }}{{ $_ := set $prefixes .name (.prefix | default (print "kindred-" .name)) }}{{ end -}}
{{- toJson $prefixes -}}
{{- end }}

{{/* The prefix of the Secrets that all regions share. A cluster that began as one release keeps that release's. */}}
{{- define "kindred.sharedName" -}}
{{ with .Values.regions }}{{ (first .).prefix | default "kindred" }}{{ else }}{{ include "kindred.name" . }}{{ end }}
{{- end }}

{{/* The names of all regions, as JSON. */}}
{{- define "kindred.regions" -}}
{{- $names := list -}}
{{- range .Values.regions }}{{ $names = append $names .name }}{{ end -}}
{{- $names = $names | default (list .Values.region) -}}
{{- if ne (len $names) (len (uniq $names)) -}}
  {{- fail "regions lists a name twice" -}}
{{- else if not (has .Values.region $names) -}}
  {{- fail (printf "region %s must be one of regions: %s" .Values.region (join ", " $names)) -}}
{{- end -}}
{{- toJson $names -}}
{{- end }}

{{/* Not empty in the one release that generates the shared Secrets and restores. */}}
{{- define "kindred.isFirstRegion" -}}
{{ if eq (include "kindred.regions" . | fromJsonArray | first) .Values.region }}true{{ end }}
{{- end }}

{{- define "kindred.keysSecret" -}}
{{ .Values.keys.existingSecret | default (printf "%s-keys" (include "kindred.sharedName" .)) }}
{{- end }}

{{/*
Takes the root and the application's name. With "kindred", this is the selector of the kustomize base. Every other pod
has another name, so that the nodes' Services and disruption budget do not select it.
*/}}
{{- define "kindred.selector" -}}
app.kubernetes.io/name: {{ index . 1 }}
app.kubernetes.io/part-of: {{ include "kindred.name" (first .) }}
{{- end }}

{{- define "kindred.labels" -}}
{{- $ := first . -}}
{{ include "kindred.selector" . }}
app.kubernetes.io/instance: {{ $.Release.Name | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{/* Takes the root, the application's name and the suffix of the object's name. */}}
{{- define "kindred.metadata" -}}
{{- $ := first . -}}
name: {{ include "kindred.name" $ }}{{ index . 2 }}
namespace: {{ $.Release.Namespace | quote }}
labels: {{- include "kindred.labels" . | nindent 2 }}
{{- end }}

{{/* Every node's address by name, as JSON. */}}
{{- define "kindred.peers" -}}
{{- $peers := dict -}}
{{- range .Values.regions | default (list (dict "name" .Values.region)) -}}
  {{- $isOwn := eq .name $.Values.region -}}
  {{- $prefix := get (include "kindred.prefixes" $ | fromJson) .name | default (include "kindred.name" $) -}}
  {{- $domain := .domain | default (printf "%s-nodes" $prefix) -}}
  {{- range until (int (ternary $.Values.replicas (.replicas | default $.Values.replicas) $isOwn)) -}}
    {{- $_ := set $peers (printf "%s-%d" $prefix .) (printf "%s-%d.%s:7401" $prefix . $domain) -}}
  {{- end -}}
{{- end -}}
{{- toJson $peers -}}
{{- end }}

{{/* The domain under which other nodes resolve this release's pods. */}}
{{- define "kindred.nodeDomain" -}}
{{- $domain := printf "%s-nodes" (include "kindred.name" .) -}}
{{- range .Values.regions -}}
  {{- if and (eq .name $.Values.region) .domain }}{{ $domain = .domain }}{{ end -}}
{{- end -}}
{{- $domain -}}
{{- end }}

{{/* The values that a data directory fixes. Later releases of the chart parse this text. */}}
{{- define "kindred.topology" -}}
regions {{ include "kindred.regions" . | fromJsonArray | join "," }} and shardsPerRegion {{ int .Values.shardsPerRegion }}
{{- end }}

{{/*
kindred.toml without the peers, which a running node does not need. Changing it restarts the pods. Values are
written as JSON, which TOML accepts for strings, numbers and lists; `toToml` would write the integer 5 as 5.0.
*/}}
{{- define "kindred.settings" -}}
[node]
region = {{ toJson .Values.region }}
data_dir = "/var/lib/kindred"

[listen]
gateway = "0.0.0.0:7400"
node = "0.0.0.0:7401"
operations = "0.0.0.0:7402"
web = "0.0.0.0:7403"
{{- if .Values.backend.enabled }}
backend = "0.0.0.0:7404"
{{- end }}

[tls]
mode = "mutual"
directory = "/etc/kindred/tls"
{{- if .Values.tls.trustConfigMap }}
trust = {{ include "kindred.trustFile" . | toJson }}
{{- end }}

[tls.roles]
{{- range $role, $identities := omit (include "kindred.roles" . | fromJson) "probe" }}
{{ $role }} = {{ toJson $identities }}
{{- end }}
{{- range $section, $keys := .Values.config }}

[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- include "kindred.backendSettings" . }}

[cluster]
{{- with .Values.clusterId }}
id = {{ toJson . }}
{{- end }}
regions = {{ include "kindred.regions" . }}
shards_per_region = {{ int .Values.shardsPerRegion }}
key_encryption_key = "/etc/kindred/keys/keys"
bootstrap = "manual"
{{- end }}

{{/* Takes the root and maps of further variables. `nodes.env` overrides those, because a name may appear only once. */}}
{{- define "kindred.nodeEnv" -}}
{{- $ := first . -}}
- name: KINDRED_NODE__NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: KINDRED_NODE__ADDRESS
  value: $(KINDRED_NODE__NAME).{{ include "kindred.nodeDomain" $ }}:7401
- name: KINDRED_NODE__IP
  valueFrom:
    fieldRef:
      fieldPath: status.podIP
{{- if not (hasKey $.Values.nodes.env "KINDRED_NODE__ZONE") }}
# Kubernetes 1.35 and later set this pod label.
- name: KINDRED_NODE__ZONE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['topology.kubernetes.io/zone']
{{- end }}
{{- if include "kindred.looksUpZone" $ }}
# Without a zone, the node reads the label of this machine.
- name: KINDRED_KUBERNETES_NODE
  valueFrom:
    fieldRef:
      fieldPath: spec.nodeName
{{- end }}
{{- /* Not in the file, which a pod of the previous release reads if it restarts during an upgrade. */}}
{{- $variables := dict "KINDRED_TLS__ROLES__PROBE" ((include "kindred.roles" $ | fromJson).probe | join ",") }}
{{- range append (rest .) $.Values.nodes.env }}{{ $variables = mergeOverwrite $variables . }}{{ end }}
{{- include "kindred.env" $variables }}
{{- end }}

{{- define "kindred.nodeMounts" -}}
- name: data
  mountPath: /var/lib/kindred
- name: config
  mountPath: /etc/kindred/config
  readOnly: true
- name: keys
  mountPath: /etc/kindred/keys
  readOnly: true
{{ include "kindred.nodeTlsMounts" . }}
{{- end }}

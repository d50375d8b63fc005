{{/* Takes the root, the service account's suffix, and the values that place the pod. */}}
{{- define "kindred.pod" -}}
{{- $ := first . -}}
serviceAccountName: {{ include "kindred.name" $ }}{{ index . 1 }}
{{- $looksUpZone := and (eq (index . 1) "") (include "kindred.looksUpZone" $) }}
automountServiceAccountToken: {{ not (empty $looksUpZone) }}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with (index . 2).nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with (index . 2).tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "kindred.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: ["ALL"]
{{- end }}

{{/* Takes the root, the container's resources and, optionally, another image than the server's. */}}
{{- define "kindred.container" -}}
{{- $ := first . -}}
{{- /* A number from a file or an earlier revision is a float, which Go would print as 1.234567e+06. */ -}}
{{- $tag := $.Values.image.tag | default $.Chart.AppVersion -}}
{{- $repository := slice . 2 | first | default $.Values.image.repository -}}
image: {{ printf "%s:%v" $repository (ternary $tag (int64 $tag) (kindIs "string" $tag)) | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{- toYaml (index . 1) | nindent 2 }}
{{ include "kindred.containerSecurity" . }}
{{- end }}

{{/* No probe that restarts a container depends on a quorum or on other pods, which may stay away. */}}
{{- define "kindred.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: operations}
  periodSeconds: 1
  failureThreshold: 300
readinessProbe:
  httpGet: {path: "/readyz?allow=degraded", port: operations}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 2
livenessProbe:
  httpGet: {path: /livez, port: operations}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
{{- end }}

{{- define "kindred.preStop" -}}
lifecycle:
  preStop:
    sleep: {seconds: {{ int .Values.preStopSeconds }}}
{{- end }}

{{/* Renders a map as environment variables. Kubernetes expands $(NAME) in them. */}}
{{- define "kindred.env" -}}
{{- range $name, $value := . }}
- name: {{ quote $name }}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}

{{/* Takes a list of Secrets' names, some of which may be empty. Renders their entries as environment variables. */}}
{{- define "kindred.envFrom" -}}
{{- with compact . -}}
envFrom:
  {{- range . }}
  - secretRef:
      name: {{ quote . }}
  {{- end }}
{{- end -}}
{{- end }}

{{/* The headless Service also lists unready pods, so `ctl` and gateways still find a node when none is ready. */}}
{{- define "kindred.address" -}}
{{- $name := include "kindred.name" . -}}
{{ $name }}:7400,{{ $name }}-nodes:7400
{{- end }}

{{- define "kindred.clientEnv" -}}
- name: KINDRED_ADDRESS
  value: {{ include "kindred.address" . }}
- name: KINDRED_CACERT
  value: {{ include "kindred.trustFile" . }}
- name: KINDRED_CERT
  value: /etc/kindred/tls/tls.crt
- name: KINDRED_KEY
  value: /etc/kindred/tls/tls.key
- name: KINDRED_SERVER_IDENTITY
  value: {{ (include "kindred.roles" . | fromJson).node | join "," | quote }}
{{- end }}

{{/* Takes the root and the arguments. The spec of a pod that runs one command with the operator's certificate. */}}
{{- define "kindred.operatorPod" -}}
{{- $ := first . -}}
{{ include "kindred.pod" (list $ "-operator" $.Values.tools) }}
containers:
  - name: kindred
    {{- include "kindred.container" (list $ $.Values.tools.resources) | nindent 4 }}
    args: {{ toJson (index . 1) }}
    env: {{- include "kindred.clientEnv" $ | nindent 6 }}
    volumeMounts:
      {{- include "kindred.tlsMounts" $ | nindent 6 }}
      {{- include "kindred.items" $.Values.tools.extraVolumeMounts | indent 6 }}
volumes:
  {{- include "kindred.tlsVolumes" (list $ "operator") | nindent 2 }}
  {{- include "kindred.items" $.Values.tools.extraVolumes | indent 2 }}
{{- end }}

{{/* Continues a YAML list with the items of a list, if there are any. */}}
{{- define "kindred.items" -}}
{{- with . }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Either variable turns off the search for the system's CAs, so the second names them again. */}}
{{- define "kindred.caEnv" -}}
{{- if .Values.caBundle.configMap }}
- name: SSL_CERT_FILE
  value: /etc/kindred/ca-bundle/{{ .Values.caBundle.key }}
- name: SSL_CERT_DIR
  value: /etc/ssl/certs
{{- end }}
{{- end }}

{{- define "kindred.caMount" -}}
{{- if .Values.caBundle.configMap }}
- name: ca-bundle
  mountPath: /etc/kindred/ca-bundle
  readOnly: true
{{- end }}
{{- end }}

{{- define "kindred.caVolume" -}}
{{- with .Values.caBundle.configMap }}
{{- $key := $.Values.caBundle.key }}
- name: ca-bundle
  configMap:
    name: {{ quote . }}
    items: [{key: {{ quote $key }}, path: {{ quote $key }}}]
{{- end }}
{{- end }}

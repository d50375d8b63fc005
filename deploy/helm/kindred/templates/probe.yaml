{{- $probe := .Values.probe }}
{{- if $probe.enabled }}
{{- $metadata := include "kindred.metadata" (list . "kindred-probe" "-probe") }}
{{- $selector := include "kindred.selector" (list . "kindred-probe") }}
{{- $login := $probe.login }}
{{- $url := $probe.url | default (join "," .Values.gateway.publicUrl | splitList "," | first) }}
{{- $flags := dict
  "url" (required "the probe needs probe.url or gateway.publicUrl" $url)
  "origin" (required "the probe needs probe.origin, the origin of your web app" $probe.origin)
  "account" $probe.account
  "api-url" $probe.apiUrl
  "interval" $probe.interval
  "timeout" $probe.timeout
  "address" (include "kindred.address" .)
}}
{{- if eq $login "oauth" }}
  {{- $_ := set $flags "oauth-token-url" (required "probe.login=oauth needs probe.oauth.tokenUrl" $probe.oauth.tokenUrl) }}
  {{- $_ = set $flags "oauth-client-id" (required "probe.login=oauth needs probe.oauth.clientId" $probe.oauth.clientId) }}
  {{- $_ = set $flags "oauth-client-secret-file" "/etc/kindred/probe/client-secret" }}
{{- else if $probe.oauth | values | compact }}
  {{- fail "probe.oauth needs probe.login=oauth" }}
{{- else if eq $login "token" }}
  {{- $_ := set $flags "login-file" "/etc/kindred/probe/token" }}
{{- else if and .Values.gateway.jwt.jwks (not $probe.extraArgs) }}
  {{- fail "the gateway has an identity provider, so set probe.login to oauth or token" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kindred.labels" (list . "kindred-probe") | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7481"
    spec:
      {{- include "kindred.pod" (list . "-probe" $probe) | nindent 6 }}
      containers:
        - name: probe
          {{- include "kindred.container" (list . $probe.resources) | nindent 10 }}
          args:
            - probe
            - --listen-operations=0.0.0.0:7481
            - --key-file=/etc/kindred/probe/key
            {{- range $flag, $value := $flags }}
            {{- with $value }}
            - {{ printf "--%s=%s" $flag . | quote }}
            {{- end }}
            {{- end }}
            {{- range $name, $value := $probe.oauth.params }}
            - {{ printf "--oauth-param=%s=%s" $name $value | quote }}
            {{- end }}
            {{- range $probe.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "kindred.clientEnv" . | nindent 12 }}
            {{- include "kindred.caEnv" . | indent 12 }}
          ports:
            - name: operations
              containerPort: 7481
          {{- include "kindred.probes" . | nindent 10 }}
          volumeMounts:
            {{- include "kindred.tlsMounts" . | nindent 12 }}
            - name: probe
              mountPath: /etc/kindred/probe
              readOnly: true
            {{- include "kindred.caMount" . | indent 12 }}
            {{- include "kindred.items" $probe.extraVolumeMounts | indent 12 }}
      volumes:
        {{- include "kindred.tlsVolumes" (list . "probe") | nindent 8 }}
        - name: probe
          secret:
            secretName: {{ $probe.existingSecret | quote }}
            defaultMode: 0400
        {{- include "kindred.caVolume" . | indent 8 }}
        {{- include "kindred.items" $probe.extraVolumes | indent 8 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- $metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  {{- with .Values.networkPolicy.metricsFrom }}
  ingress:
    - ports: [{port: 7481}]
      from: {{- toYaml . | nindent 8 }}
  {{- end }}
{{- end }}
{{- end }}

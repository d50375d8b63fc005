{{- /* `helm upgrade --reuse-values` from an earlier release has none of the defaults in values.yaml. */}}
{{- $oidc := .Values.oidc | default dict }}
{{- if $oidc.enabled }}
{{- $name := printf "%s-oidc" (include "kindred.name" .) }}
{{- $metadata := include "kindred.metadata" (list . "kindred-oidc" "-oidc") }}
{{- $config := include "kindred.oidcConfig" . }}
{{- $trust := include "kindred.oidcTrust" . | fromJson }}
{{- $secret := $oidc.existingSecret | default "kindred-oidc" }}
{{- $replicas := $oidc.replicas | default 1 | int }}
{{- $hasVolume := eq ($oidc.database | default "sqlite") "sqlite" }}
{{- if and $hasVolume (gt $replicas 1) }}
  {{- fail "several providers must share a database, so set oidc.database=postgres" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata: {{- $metadata | nindent 2 }}
data:
  config.json: | {{- $config | nindent 4 }}
{{- if $hasVolume }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- $metadata | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with ($oidc.storage).className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ ($oidc.storage).size | default "1Gi" | quote }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  replicas: {{ $replicas }}
  strategy:
    type: {{ ternary "Recreate" "RollingUpdate" $hasVolume }}
  selector:
    matchLabels: {{- include "kindred.selector" (list . "kindred-oidc") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kindred.labels" (list . "kindred-oidc") | nindent 8 }}
        kindred/backend: "true"
      annotations:
        checksum/config: {{ sha256sum $config }}
    spec:
      {{- include "kindred.pod" (list . "-oidc" $oidc) | nindent 6 }}
      containers:
        - name: provider
          {{- include "kindred.container" (list . ($oidc.resources | default dict) ($oidc.repository | default "kindred-oidc")) | nindent 10 }}
          args: [serve, --config=/etc/kindred/oidc/config.json]
          {{- include "kindred.envFrom" $secret | nindent 10 }}
          env:
            # Named one by one, so that a Secret without them keeps the pod from starting.
            {{- range ternary (list "KINDRED_BACKEND_KEY") (list "KINDRED_BACKEND_KEY" "KINDRED_OIDC_DATABASE_URL") $hasVolume }}
            - name: {{ . }}
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: {{ . }}}
            {{- end }}
            {{- if (.Values.caBundle).configMap }}
            - name: NODE_EXTRA_CA_CERTS
              value: /etc/kindred/ca-bundle/{{ .Values.caBundle.key | default "ca.crt" }}
            {{- end }}
          ports:
            - name: http
              containerPort: 7500
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 1
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- if not $hasVolume }}
          {{- include "kindred.preStop" . | nindent 10 }}
          {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/kindred/oidc, readOnly: true}
            {{- if $hasVolume }}
            - {name: logins, mountPath: /var/lib/kindred-oidc}
            {{- end }}
            {{- if $trust }}
            - {name: trust, mountPath: /etc/kindred/trust, readOnly: true}
            {{- end }}
            {{- include "kindred.caMount" . | indent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        {{- if $hasVolume }}
        - name: logins
          persistentVolumeClaim: {claimName: {{ $name }}}
        {{- end }}
        {{- with $trust }}
        - {{ toJson . }}
        {{- end }}
        {{- include "kindred.caVolume" . | indent 8 }}
{{- end }}

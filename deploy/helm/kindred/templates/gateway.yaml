{{- $gateway := .Values.gateway }}
{{- if $gateway.enabled }}
{{- $metadata := include "kindred.metadata" (list . "kindred-gateway" "-gateway") }}
{{- $selector := include "kindred.selector" (list . "kindred-gateway") }}
{{- $nonceSecret := $gateway.nonceKeySecret | default (printf "%s-gateway-nonce" (include "kindred.name" .)) }}
{{- $links := $gateway.links | default dict }}
{{- $origins := $gateway.allowOrigins | default list }}
{{- if and .Values.oidc.enabled .Values.oidc.issuer (not (has "*" $origins)) }}
  {{- $origins = append $origins (regexFind "^https?://[^/]+" .Values.oidc.issuer) | uniq }}
{{- end }}
{{- $optionalFlags := dict
  "location-header" $gateway.locationHeader
  "jwt-name-claim" $gateway.jwt.nameClaim
  "geo-database" $gateway.geoDatabase
  "link-url" $links.url
  "android-app" $links.androidApps
  "apple-app" $links.appleApps
  "app-name" $links.appName
  "android-store-url" $links.androidStoreUrl
  "apple-store-url" $links.appleStoreUrl
}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  replicas: {{ int $gateway.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kindred.labels" (list . "kindred-gateway") | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7481"
    spec:
      {{- include "kindred.pod" (list . "-gateway" $gateway) | nindent 6 }}
      # Up to 45 s of preStop, 120 s of draining, and 10 s for the last calls.
      terminationGracePeriodSeconds: 180
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
      containers:
        - name: gateway
          {{- include "kindred.container" (list . $gateway.resources) | nindent 10 }}
          args:
            - gateway
            - --listen=0.0.0.0:7480
            - --listen-operations=0.0.0.0:7481
            - --dpop-nonce-key=/etc/kindred/nonce/key
            {{- if $gateway.openRegistration }}
            - --open-registration
            {{- else }}
            - {{ printf "--jwt-issuer=%s" (join "," $gateway.jwt.issuer) | quote }}
            - {{ printf "--jwt-audience=%s" (join "," $gateway.jwt.audience) | quote }}
            - {{ printf "--jwks=%s" $gateway.jwt.jwks | quote }}
            {{- end }}
            {{- with $gateway.publicUrl }}
            - {{ printf "--public-url=%s" (join "," .) | quote }}
            {{- end }}
            {{- with $origins }}
            - {{ printf "--allow-origin=%s" (join "," .) | quote }}
            {{- end }}
            {{- with $gateway.trustedProxies }}
            - {{ printf "--trusted-proxy=%s" (join "," .) | quote }}
            {{- end }}
            {{- range $flag, $value := $optionalFlags }}
            {{- with $value }}
            - {{ printf "--%s=%s" $flag (join "," .) | quote }}
            {{- end }}
            {{- end }}
            {{- if $gateway.statusPage }}
            - --status-page
            {{- end }}
            {{- if $gateway.allowBearerTokens }}
            - --allow-bearer-tokens
            {{- else }}
            - --require-dpop
            {{- end }}
            {{- if $gateway.publicTlsSecret }}
            - --public-certificate=/etc/kindred/public/tls.crt
            - --public-key=/etc/kindred/public/tls.key
            {{- end }}
            {{- range $gateway.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: KINDRED_GATEWAY_STATE_FILE
              value: /var/lib/kindred/gateway/sign-outs
            - name: KINDRED_GATEWAY_MAX_DRAIN_TIME
              value: 120s
            {{- include "kindred.clientEnv" . | nindent 12 }}
            {{- include "kindred.caEnv" . | indent 12 }}
            {{- include "kindred.env" .Values.otel.env | indent 12 }}
          {{- include "kindred.envFrom" (list .Values.otel.existingSecret) | nindent 10 }}
          ports:
            - name: public
              containerPort: 7480
            - name: operations
              containerPort: 7481
          {{- include "kindred.probes" . | nindent 10 }}
          {{- include "kindred.preStop" . | nindent 10 }}
          volumeMounts:
            {{- include "kindred.tlsMounts" . | nindent 12 }}
            - name: sign-outs
              mountPath: /var/lib/kindred/gateway
            - name: nonce
              mountPath: /etc/kindred/nonce
              readOnly: true
            {{- if $gateway.publicTlsSecret }}
            - name: public
              mountPath: /etc/kindred/public
              readOnly: true
            {{- end }}
            {{- include "kindred.caMount" . | indent 12 }}
            {{- include "kindred.items" $gateway.extraVolumeMounts | indent 12 }}
      volumes:
        {{- include "kindred.tlsVolumes" (list . "gateway") | nindent 8 }}
        - name: sign-outs
          emptyDir: {}
        - name: nonce
          secret:
            secretName: {{ quote $nonceSecret }}
            defaultMode: 0400
        {{- with $gateway.publicTlsSecret }}
        - name: public
          secret:
            secretName: {{ quote . }}
            defaultMode: 0400
        {{- end }}
        {{- include "kindred.caVolume" . | indent 8 }}
        {{- include "kindred.items" $gateway.extraVolumes | indent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
  {{- with $gateway.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $gateway.service.type }}
  {{- if ne $gateway.service.type "ClusterIP" }}
  # Keeps the client's address, on which rate limits and the location shown to the owner depend.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - name: public
      port: {{ int $gateway.service.port }}
      targetPort: public
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- if not $gateway.nonceKeySecret }}
{{- $live := include "kindred.lookup" (list . "v1" "Secret" $nonceSecret) | fromJson }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "kindred.metadata" (list . "kindred-gateway" "-gateway-nonce") | nindent 2 }}
type: {{ include "kindred.secretType" (list . $live "Opaque") }}
data:
  key: {{ dig "data" "key" (randAlphaNum 48 | b64enc) $live | quote }}
{{- end }}
{{- end }}

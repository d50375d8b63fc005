{{- $gateway := .Values.gateway }}
{{- $metadata := include "kindred.metadata" (list . "kindred-gateway" "-gateway") }}
{{- $service := printf "%s-gateway" (include "kindred.name" .) }}
{{- if and $gateway.enabled ($gateway.ingress).enabled }}
{{- $nginx := dict "proxy-buffering" "off" "proxy-read-timeout" "3600" "proxy-send-timeout" "3600" }}
{{- if $gateway.publicTlsSecret }}{{ $_ := set $nginx "backend-protocol" "HTTPS" }}{{ end }}
{{- $annotations := dict }}
{{- range $key, $value := $nginx }}
  {{- $_ := set $annotations (printf "nginx.ingress.kubernetes.io/%s" $key) $value }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {{- mergeOverwrite $annotations ($gateway.ingress.annotations | default dict) | toYaml | nindent 4 }}
spec:
  {{- with $gateway.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $gateway.ingress.tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range $gateway.ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $service }}
                port: {name: public}
    {{- else }}
      {{- fail "gateway.ingress.enabled is set, so list the host names in gateway.ingress.hosts" }}
    {{- end }}
{{- end }}
{{- if and $gateway.enabled ($gateway.httpRoute).enabled }}
{{- if not $gateway.httpRoute.parentRefs }}
  {{- fail "gateway.httpRoute.enabled is set, so name a Gateway in gateway.httpRoute.parentRefs" }}
{{- end }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- $metadata | nindent 2 }}
  {{- with $gateway.httpRoute.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{- toYaml $gateway.httpRoute.parentRefs | nindent 4 }}
  {{- with $gateway.httpRoute.hostnames }}
  hostnames: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - backendRefs:
        - name: {{ $service }}
          port: {{ int $gateway.service.port }}
      # No limit. Envoy's default would end every stream after 15 s.
      timeouts:
        request: 0s
{{- if $gateway.httpRoute.envoyPolicy }}
---
# Each connected device holds a request, and Envoy allows 1,024 by default. The gateway has its own limits.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: {{- $metadata | nindent 2 }}
spec:
  targetRefs:
    - {group: gateway.networking.k8s.io, kind: HTTPRoute, name: {{ $service }}}
  circuitBreaker:
    maxConnections: 1048576
    maxParallelRequests: 1048576
    maxPendingRequests: 65536
{{- end }}
{{- end }}

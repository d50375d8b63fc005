{{/*
The volume with the CA of the backend API, as JSON. It has no private key. It is empty if the API has no TLS, or a
certificate of its own, whose CA is public or in `caBundle`.
*/}}
{{- define "kindred.oidcTrust" -}}
{{- $volume := dict -}}
{{- if or .Values.backend.plaintext .Values.backend.tlsSecret -}}
{{- else if eq .Values.tls.source "csiDriverSpiffe" -}}
  {{- fail "the OpenID Connect provider cannot verify a SPIFFE certificate, so set backend.tlsSecret" -}}
{{- else if .Values.tls.trustConfigMap -}}
  {{- $volume = dict "name" "oidc-trust" "configMap" (dict "name" .Values.tls.trustConfigMap) -}}
{{- else -}}
  {{- $secret := dict "secretName" (include "kindred.tlsSecret" (list . "operator")) -}}
  {{- $volume = dict "name" "oidc-trust" "secret" (set $secret "items" (list (dict "key" "ca.crt" "path" "ca.crt"))) -}}
{{- end -}}
{{- toJson $volume -}}
{{- end }}

{{/* The provider's configuration, as JSON. */}}
{{- define "kindred.oidcConfig" -}}
{{- if not .Values.backend.enabled -}}
  {{- fail "the OpenID Connect provider needs backend.enabled" -}}
{{- end -}}
{{- $scheme := ternary "http" "https" .Values.backend.plaintext -}}
{{- $kindred := dict
  "gateway_url" (join "," .Values.gateway.publicUrl | splitList "," | first)
  "backend_url" (list (printf "%s://%s-backend:7404" $scheme (include "kindred.name" .)))
-}}
{{- if include "kindred.oidcTrust" . | fromJson }}{{ $_ := set $kindred "ca_file" "/etc/kindred/trust/ca.crt" }}{{ end -}}
{{- $config := mergeOverwrite (dict "kindred" $kindred) (deepCopy .Values.oidc.config) -}}
{{- $_ := set $config "issuer" (required "the OpenID Connect provider needs oidc.issuer" .Values.oidc.issuer) -}}
{{- $_ = required "the OpenID Connect provider needs gateway.publicUrl" $config.kindred.gateway_url -}}
{{- $lacksProxy := and (hasPrefix "https:" $config.issuer) (not (hasKey $config "trusted_proxies")) -}}
{{- if or $lacksProxy (and .Values.oidc.ingress.enabled (not $config.trusted_proxies)) -}}
  {{- fail "the OpenID Connect provider is behind a proxy that it does not trust, so all clients would share one address and its rate limits: list the proxy's pod network in oidc.config.trusted_proxies" -}}
{{- end -}}
{{- range $config.clients -}}
  {{- if kindIs "string" .client_secret -}}
    {{- fail (printf "put the secret of the client %v into oidc.existingSecret, and refer to it as {env: NAME}" .client_id) -}}
  {{- end -}}
{{- else -}}
  {{- fail "the OpenID Connect provider needs at least one entry in oidc.config.clients" -}}
{{- end -}}
{{- toPrettyJson $config -}}
{{- end }}

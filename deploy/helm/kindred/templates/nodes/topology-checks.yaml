{{- /* Renders nothing. Of the values that place a running cluster's data, only `regions` may change, by growing. */}}
{{- $live := include "kindred.liveNodes" . | fromJson }}
{{- $annotations := dig "metadata" "annotations" dict $live }}
{{- $regions := include "kindred.regions" . | fromJsonArray }}
{{- $prefixes := include "kindred.prefixes" . | fromJson | values }}
{{- $advice := "A release that was installed without regions must be their first entry, with" }}

{{- if ne (len $prefixes) (len (uniq $prefixes)) }}
  {{- fail "two entries of regions have the same prefix, so their pods would have the same names" }}
{{- end }}

{{- with get $annotations "kindred/topology" }}
  {{- $keepsRegions := hasPrefix (print (include "kindred.liveRegions" $live) ",") (print (join "," $regions) ",") }}
  {{- if not (and $keepsRegions (hasSuffix (printf " %d" (int $.Values.shardsPerRegion)) .)) }}
    {{- fail (printf "the cluster has %s, which cannot change, except that you can append to regions" .) }}
  {{- end }}
{{- end }}

{{- with get $annotations "kindred/shared-name" }}
  {{- if ne . (include "kindred.sharedName" $) }}
    {{- $cause := printf "the cluster's Secrets and certificates are named after %s, which cannot change" . }}
    {{- fail (printf "%s. %s `prefix: %s`. Set no other prefix" $cause $advice .) }}
  {{- end }}
{{- end }}

{{- if not $live }}
  {{- range $other := (include "kindred.lookup" (list . "apps/v1" "StatefulSet" "") | fromJson).items }}
    {{- $name := $other.metadata.name }}
    {{- with include "kindred.liveRegions" $other }}
      {{- if include "kindred.isOwned" (list $ $other) }}
        {{- $cause := printf "this would replace the nodes %s with empty ones" $name }}
        {{- fail (printf "%s: a release's region and prefix cannot change. %s `prefix: %s`" $cause $advice $name) }}
      {{- else if and (has $name $prefixes) (not (has $.Values.region (splitList "," .))) }}
        {{- /* These pods would stay unready, and the update guard would then hold the upgrade that they wait for. */}}
        {{- $cause := printf "the nodes %s do not know the region %s" $name $.Values.region }}
        {{- fail (printf "%s: first upgrade their release with the same regions" $cause) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $name := include "kindred.name" . }}
{{- $selector := include "kindred.selector" (list . "kindred") }}
{{- $archives := not (empty (include "kindred.archives" .)) }}
{{- $storageEnv := include "kindred.storageEnv" . | fromJson }}
{{- $storage := ternary dict .Values.backup (empty (include "kindred.nodesUseLocation" .)) }}
{{- $ownMounts := .Values.nodes.extraVolumeMounts | default list }}
{{- $allMounts := concat $ownMounts ($storage.extraVolumeMounts | default list) | uniq }}
{{- $backendFiles := include "kindred.backendFiles" . | fromJsonArray }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kindred.metadata" (list . "kindred" "") | nindent 2 }}
  annotations:
    # A new value tells the scale guard that the scaling hook has run. Under `helm template` it never changes.
    kindred/scale-approval: revision-{{ .Release.Revision }}
    kindred/replicas: {{ int .Values.replicas | quote }}
    kindred/topology: {{ include "kindred.topology" . | quote }}
    kindred/shared-name: {{ include "kindred.sharedName" . | quote }}
    kindred/pending-regions: {{ include "kindred.pendingRegions" . | quote }}
    {{- if .Values.restore.drill }}
    kindred/drill: "true"
    {{- end }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.replicas }}
  # Bootstrap needs every node to be reachable, so starting pods one at a time would deadlock.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      {{- $labels := include "kindred.labels" (list . "kindred") | fromYaml }}
      labels: {{- merge $labels ($storage.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- $own := dict "kindred/settings" (include "kindred.settings" . | sha256sum) }}
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7402" }}
        {{- $identity := $storage.podAnnotations | default dict }}
        {{- merge $own $identity .Values.nodes.podAnnotations $scrape | toYaml | nindent 8 }}
    spec:
      {{- include "kindred.pod" (list . "" .Values.nodes) | nindent 6 }}
      terminationGracePeriodSeconds: 60
      {{- with .Values.nodes.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      {{- if eq .Values.nodes.antiAffinity "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
      {{- else if eq .Values.nodes.antiAffinity "preferred" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
      {{- if include "kindred.restores" . }}
      initContainers:
        - name: restore
          {{- include "kindred.container" (list . .Values.nodes.resources) | nindent 10 }}
          args:
            - ctl
            - backup
            - restore
            - {{ quote .Values.backup.location }}
            - --backup-key=/etc/kindred/backup/key
            - --config=/etc/kindred/config/kindred.toml
            - --if-empty
            {{- if .Values.restore.drill }}
            - --drill
            {{- end }}
            {{- if .Values.restore.nodes }}
            - {{ join "," .Values.restore.nodes | printf "--nodes=%s" | quote }}
            {{- else }}
            - --only-node={{ $name }}-0
            {{- end }}
            {{- with .Values.restore.name }}
            - {{ printf "--name=%s" . | quote }}
            {{- end }}
            {{- with .Values.restore.afterIncarnation }}
            - --after-incarnation={{ int . }}
            {{- end }}
            {{- with .Values.restore.archive }}
            - {{ printf "--archive=%s" . | quote }}
            {{- end }}
            {{- if .Values.restore.withoutArchive }}
            - --without-archive
            {{- end }}
            - --accept-loss={{ include "kindred.restoredCluster" . }}
          env: {{- include "kindred.nodeEnv" (list . $storageEnv) | nindent 12 }}
          {{- include "kindred.envFrom" (list .Values.backup.credentialsSecret) | nindent 10 }}
          volumeMounts:
            {{- /* With the node's certificate, the command asks the peers whether the cluster is still running. */}}
            {{- include "kindred.nodeMounts" . | nindent 12 }}
            {{- include "kindred.backupKeyMount" . | indent 12 }}
            {{- include "kindred.storageMounts" . | indent 12 }}
            {{- include "kindred.items" $allMounts | indent 12 }}
      {{- end }}
      containers:
        - name: kindred
          {{- include "kindred.container" (list . .Values.nodes.resources) | nindent 10 }}
          args: ["serve", "--config", "/etc/kindred/config/kindred.toml"]
          env: {{- include "kindred.nodeEnv" (list . (ternary $storageEnv dict $archives) .Values.otel.env) | nindent 12 }}
          {{- $credentials := ternary .Values.backup.credentialsSecret "" $archives }}
          {{- include "kindred.envFrom" (list $credentials .Values.otel.existingSecret) | nindent 10 }}
          ports:
            - name: gateway
              containerPort: 7400
            - name: node
              containerPort: 7401
            - name: operations
              containerPort: 7402
            - name: web
              containerPort: 7403
            {{- if .Values.backend.enabled }}
            - name: backend
              containerPort: 7404
            {{- end }}
          {{- include "kindred.probes" . | nindent 10 }}
          {{- include "kindred.preStop" . | nindent 10 }}
          volumeMounts:
            {{- include "kindred.nodeMounts" . | nindent 12 }}
            {{- range $backendFiles }}
            - {{ dict "name" .volume.name "mountPath" .mountPath "readOnly" true | toJson }}
            {{- end }}
            {{- if $archives }}
            {{- include "kindred.storageMounts" . | indent 12 }}
            {{- end }}
            {{- include "kindred.items" (ternary $allMounts $ownMounts $archives) | indent 12 }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}-config
        - name: keys
          secret:
            secretName: {{ include "kindred.mountedKeysSecret" . | quote }}
            defaultMode: 0400
        {{- include "kindred.tlsVolumes" (list . "node") | nindent 8 }}
        {{- range $backendFiles }}
        - {{ toJson .volume }}
        {{- end }}
        {{- if include "kindred.restores" . }}
        {{- include "kindred.backupKeyVolume" . | indent 8 }}
        {{- end }}
        {{- if $storage }}
        {{- include "kindred.storageVolumes" . | indent 8 }}
        {{- end }}
        {{- $volumes := concat (.Values.nodes.extraVolumes | default list) ($storage.extraVolumes | default list) }}
        {{- include "kindred.items" (uniq $volumes) | indent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- $selector | nindent 10 }}
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.nodes.storage.size }}

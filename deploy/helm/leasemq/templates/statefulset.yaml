{{- include "leasemq.checkValues" . }}
{{- include "leasemq.checkChange" . }}
{{- $role := include "leasemq.role" . }}
{{- $isBroker := eq $role "broker" }}
{{- $isCluster := gt (int .Values.nodes) 1 }}
{{- $selector := include "leasemq.selector" (list . "broker") | fromYaml }}
{{- $secrets := dict "source-user" .Values.standby.passwordSecret "source-ca" .Values.standby.caSecret }}
{{- if $isBroker }}
{{- $secrets = dict "tls" .Values.tls.existingSecret "user" (include "leasemq.userSecret" .) "metrics" (include "leasemq.metricsSecret" .) }}
{{- $_ := set $secrets "cluster" (ternary (include "leasemq.clusterSecret" .) "" $isCluster) }}
{{- end }}
{{- $hasSettings := and $isBroker .Values.settings }}
{{- $scheme := ternary "HTTPS" "HTTP" (not (empty $secrets.tls)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "leasemq.metadata" (list . "" "broker") | nindent 2 }}
  annotations: # the next upgrade compares its values with these
    leasemq/owner: "{{ .Release.Name }}/{{ .Chart.Name }}"
    leasemq/role: {{ $role }}
    leasemq/nodes: {{ quote .Values.nodes }}
    leasemq/size: {{ .Values.persistence.size }}
    leasemq/segment-size: {{ include "leasemq.segmentSize" . | quote }}
    leasemq/port: {{ include "leasemq.port" . | quote }}
    leasemq/user-secret: {{ include "leasemq.userSecret" . | quote }}
    leasemq/cluster-secret: {{ include "leasemq.clusterSecret" . | quote }}
spec:
  serviceName: {{ include "leasemq.fullname" . }}-peers
  replicas: {{ ternary 0 .Values.nodes (or (eq $role "promoted") (not (empty .Values.stopped))) }}
  podManagementPolicy: Parallel # the first node of a cluster is not ready until the others run
  # With a partition of 0, which Kubernetes adds if the type is omitted, every lost pod would get a template that fails.
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "broker") | nindent 8 }}
      annotations: # each pod has its own settings, because a shared ConfigMap would pass a mistake to the old pods
        {{- merge (dict "leasemq/settings" (toYaml .Values.settings)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 30 # a graceful shutdown takes at most 10 s if the disk keeps up
      {{- $affinity := deepCopy .Values.affinity }}
      {{- if and $isCluster (not (hasKey $affinity "podAntiAffinity")) }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
      {{- $entry := ternary $term (dict "weight" 100 "podAffinityTerm" $term) (eq .Values.cluster.antiAffinity "required") }}
      {{- $_ := set $affinity "podAntiAffinity" (dict (print .Values.cluster.antiAffinity "DuringSchedulingIgnoredDuringExecution") (list $entry)) }}
      {{- end }}
      {{- with $affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      containers:
        - name: broker
          {{- include "leasemq.container" . | nindent 10 }}
          {{- if not $isBroker }}
          args: [standby]
          {{- end }}
          env:
            {{- include (ternary "leasemq.brokerEnv" "leasemq.standbyEnv" $isBroker) . | trim | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: leasemq, containerPort: {{ include "leasemq.port" . }}}
            - {name: http, containerPort: 7652}
            {{- if .Values.api.enabled }}
            - {name: api, containerPort: 7653}
            {{- end }}
            {{- if $isCluster }}
            - {name: peer, containerPort: 7660}
            {{- end }}
          # A broker that reads its log is alive and not ready. One whose disk is full is ready: consumers make room.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: "/readyz{{ if $isBroker }}?exclude=disk{{ end }}", port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/leasemq}
            {{- if $hasSettings }}
            - {name: settings, mountPath: /etc/leasemq, readOnly: true}
            {{- end }}
            {{- include "leasemq.secretMounts" $secrets | indent 12 }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if $hasSettings }}
        - name: settings
          downwardAPI:
            items: [{path: leasemq.yaml, fieldRef: {fieldPath: "metadata.annotations['leasemq/settings']"}}]
        {{- end }}
        {{- include "leasemq.secretVolumes" $secrets | indent 8 }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
{{- if $isCluster }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "leasemq.metadata" (list . "" "broker") | nindent 2 }}
spec:
  maxUnavailable: {{ div .Values.nodes 2 }} # the others are a majority
  selector:
    matchLabels: {{ toJson $selector }}
{{- end }}

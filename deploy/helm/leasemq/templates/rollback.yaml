{{- /* A rollback renders nothing, and so skips _checks.tpl. It runs the hooks of its target among the current objects. */}}
{{- if and (include "leasemq.isConnected" .) (not .Values.standby.source) }}
{{- $secrets := dict "tls" .Values.tls.existingSecret "user" (include "leasemq.userSecret" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "leasemq.metadata" (list . "-nodes" "rollback") | nindent 2 }}
data:
  # A revision that runs brokers reads this key.
  nodes: {{ ternary "stopped" .Values.nodes (not (empty .Values.stopped)) | quote }}
  # A stopped revision starts nothing, and reads this key.
  volumes: {{ quote .Values.nodes }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "leasemq.metadata" (list . "-rollback" "rollback") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "rollback") | nindent 8 }}
      annotations: {{ include "leasemq.commandAnnotations" . }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "leasemq.container" . | nindent 10 }}
          {{- include "leasemq.commandResources" . | nindent 10 }}
          args:
            - cluster
            - check-rollback
            - --from=$(NODES)
            - --to={{ .Values.nodes }}
            - >-
              --advice=Nothing has changed, but Helm keeps this rollback pending. Before its next command, run:
              kubectl delete secret --namespace {{ .Release.Namespace }} --selector owner=helm,name={{ .Release.Name }},status=pending-rollback
          env:
            - name: NODES
              valueFrom:
                configMapKeyRef:
                  name: {{ include "leasemq.fullname" . }}-nodes
                  key: {{ if .Values.stopped }}volumes{{ else }}nodes{{ end }}
                  optional: true
            {{- include "leasemq.addressEnv" . | nindent 12 }}
            {{- include "leasemq.loginEnv" . | nindent 12 }}
          volumeMounts:
            {{- include "leasemq.secretMounts" $secrets | indent 12 }}
      volumes:
        {{- include "leasemq.secretVolumes" $secrets | indent 8 }}
{{- end }}

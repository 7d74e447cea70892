{{- $isConnected := include "leasemq.isConnected" . }}
{{- if and (or .Values.definitions $isConnected) (not .Values.standby.source) (not .Values.stopped) }}
{{- $name := include "leasemq.fullname" . }}
{{- $secrets := dict "tls" .Values.tls.existingSecret "user" (include "leasemq.userSecret" .) }}
{{- $file := .Values.definitions | default dict }}
{{- if not (kindIs "string" $file) }}
{{- $file = toYaml $file }}
{{- end }}
{{- /* A rollback to a revision without definitions must still remove the limits of a later one. */}}
{{- $hooks := ternary "post-rollback" "post-install,post-upgrade,post-rollback" (empty .Values.definitions) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "leasemq.metadata" (list . "-definitions" "definitions") | nindent 2 }}
data:
  definitions.yaml: {{ quote $file }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "leasemq.metadata" (list . "-applied" "definitions") | nindent 2 }}
  annotations: # it is written after the Job, which therefore reads the previous file
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-weight: "1"
data:
  definitions.yaml: {{ quote $file }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* kubectl knows no hooks, and runs a Job only if its name is new. */}}
  {{- $suffix := ternary (print "-apply-" (randAlphaNum 5 | lower)) "-definitions" (empty $isConnected) }}
  {{- include "leasemq.metadata" (list . $suffix "definitions") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 6 # the broker may still be starting
  ttlSecondsAfterFinished: 3600
  podFailurePolicy:
    rules: # exit code 2 means a mistake in the file
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "definitions") | nindent 8 }}
      annotations: {{ include "leasemq.commandAnnotations" . }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: apply
          {{- include "leasemq.container" . | nindent 10 }}
          {{- include "leasemq.commandResources" . | nindent 10 }}
          args:
            - apply
            - /etc/leasemq-definitions/definitions.yaml
            - --previous=/etc/leasemq-applied/definitions.yaml
            - --keep-queues # a worker may have created a topic before this Job runs
          env:
            {{- include "leasemq.addressEnv" . | nindent 12 }}
            {{- include "leasemq.loginEnv" . | nindent 12 }}
          volumeMounts:
            - {name: definitions, mountPath: /etc/leasemq-definitions, readOnly: true}
            - {name: applied, mountPath: /etc/leasemq-applied, readOnly: true}
            {{- include "leasemq.secretMounts" $secrets | indent 12 }}
      volumes:
        - name: definitions
          configMap: {name: {{ $name }}-definitions}
        - name: applied
          configMap: {name: {{ $name }}-applied, optional: true}
        {{- include "leasemq.secretVolumes" $secrets | indent 8 }}
{{- end }}

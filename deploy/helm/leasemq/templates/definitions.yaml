{{- if and .Values.definitions (not .Values.standby.source) }}
{{- $secrets := dict "tls" .Values.tls.existingSecret "user" .Values.users.existingSecret }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "leasemq.metadata" (list . "-definitions" "definitions") | nindent 2 }}
data:
  {{- if kindIs "string" .Values.definitions }}
  definitions.yaml: {{ quote .Values.definitions }}
  {{- else }}
  definitions.yaml: {{ toYaml .Values.definitions | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "leasemq.metadata" (list . "-definitions" "definitions") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 6 # the broker may still be starting
  podFailurePolicy:
    rules: # exit code 2 means a mistake in the file
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "definitions") | nindent 8 }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: apply
          {{- include "leasemq.container" . | nindent 10 }}
          {{- include "leasemq.commandResources" . | nindent 10 }}
          args: [apply, /etc/leasemq-definitions/definitions.yaml]
          env:
            {{- include "leasemq.addressEnv" . | nindent 12 }}
            {{- if .Values.users.existingSecret }}
            {{- include "leasemq.loginEnv" . | nindent 12 }}
            {{- end }}
          volumeMounts:
            - {name: definitions, mountPath: /etc/leasemq-definitions, readOnly: true}
            {{- include "leasemq.secretMounts" $secrets | indent 12 }}
      volumes:
        - name: definitions
          configMap: {name: {{ include "leasemq.fullname" . }}-definitions}
        {{- include "leasemq.secretVolumes" $secrets | indent 8 }}
{{- end }}

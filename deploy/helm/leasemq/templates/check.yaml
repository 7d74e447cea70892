{{- /*
A lost pod can return with the new template even if that has failed on another pod, and a cluster then has no majority.
So the new image reads the new settings before the StatefulSet changes. A rollback can lead to a revision that has failed here.
*/}}
{{- if and (not .Values.standby.source) (not .Values.stopped) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* Argo CD runs the hook before each sync. kubectl runs it beside the change, and only if its name is new. */}}
  {{- $suffix := ternary (print "-check-" (randAlphaNum 5 | lower)) "-check" (empty (include "leasemq.isConnected" .)) }}
  {{- include "leasemq.metadata" (list . $suffix "check") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1" # the refusal of a rollback comes first
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "check") | nindent 8 }}
      annotations:
        {{- $annotations := include "leasemq.commandAnnotations" . | fromJson }}
        {{- set $annotations "leasemq/settings" (toYaml .Values.settings) | toYaml | nindent 8 }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "leasemq.container" . | nindent 10 }}
          {{- include "leasemq.commandResources" . | nindent 10 }}
          # Unlike "config check", this command needs no Secret, which a parent chart may create only after this hook.
          args:
            - config
            - show
            - --config=/etc/leasemq/leasemq.yaml
            - --first-user=
            - --first-user-password-file=
            {{- if gt (int .Values.nodes) 1 }}
            - --node={{ include "leasemq.fullname" . }}-0
            {{- end }}
          env:
            {{- include "leasemq.brokerEnv" . | trim | nindent 12 }}
            {{- range .Values.extraEnv }}
            {{- if not (or .valueFrom (contains "$(" (toString .value))) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          volumeMounts: [{name: settings, mountPath: /etc/leasemq, readOnly: true}]
      volumes:
        - name: settings
          downwardAPI:
            items: [{path: leasemq.yaml, fieldRef: {fieldPath: "metadata.annotations['leasemq/settings']"}}]
{{- end }}

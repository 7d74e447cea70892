{{- if include "leasemq.isConnected" . }}{{/* kubectl would take the hook for an ordinary pod */}}
{{- $secrets := dict }}
{{- if not .Values.standby.source }}
{{- $secrets = dict "tls" .Values.tls.existingSecret "user" (include "leasemq.userSecret" .) }}
{{- end }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "leasemq.fullname" . }}-test
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "leasemq.podLabels" (list . "test") | nindent 4 }}
  annotations:
    {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
    {{- merge $hook (include "leasemq.commandAnnotations" . | fromJson) | toYaml | nindent 4 }}
spec:
  {{- include "leasemq.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "leasemq.container" . | nindent 6 }}
      {{- include "leasemq.commandResources" . | nindent 6 }}
      {{- if .Values.standby.source }}
      args: [health, --ready, "--http={{ include "leasemq.host" . }}.{{ .Values.clusterDomain }}:7652"]
      {{- else }}
      args: [topic, list] # only a leader answers, and only after the login
      env:
        {{- include "leasemq.addressEnv" . | nindent 8 }}
        {{- include "leasemq.loginEnv" . | nindent 8 }}
      {{- end }}
      volumeMounts:
        {{- include "leasemq.secretMounts" $secrets | indent 8 }}
  volumes:
    {{- include "leasemq.secretVolumes" $secrets | indent 4 }}
{{- end }}

{{- if eq (include "leasemq.role" .) "promoted" }}
{{- $secrets := dict "source-user" .Values.standby.passwordSecret "source-ca" .Values.standby.caSecret }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "leasemq.metadata" (list . "-promote" "promote") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade # an install may find the volume of an earlier standby
    helm.sh/hook-delete-policy: before-hook-creation # its log says what may have been lost
spec:
  backoffLimit: 2 # the standby may still hold the directory
  ttlSecondsAfterFinished: 86400 # its pod would keep the claim from being deleted
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "promote") | nindent 8 }}
      annotations: {{ include "leasemq.commandAnnotations" . }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: promote
          {{- include "leasemq.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          args: [standby, promote, --yes]
          env:
            {{- include "leasemq.standbyEnv" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/leasemq}
            {{- include "leasemq.secretMounts" $secrets | indent 12 }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ include "leasemq.fullname" . }}-0}
        {{- include "leasemq.secretVolumes" $secrets | indent 8 }}
{{- end }}

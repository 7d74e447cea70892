{{- /* A Secret is created once. Upgrades copy its data, and an uninstall keeps it for the next install. */}}
{{- $wanted := dict }}
{{- if and (gt (int .Values.nodes) 1) (not .Values.cluster.existingSecret) }}
{{- $_ := set $wanted "-cluster" "secret" }}
{{- end }}
{{- if and (include "leasemq.metricsSecret" .) (not .Values.monitoring.existingSecret) }}
{{- $_ := set $wanted "-metrics" "token" }}
{{- end }}
{{- range $suffix, $key := $wanted }}
{{- $existing := lookup "v1" "Secret" $.Release.Namespace (print (include "leasemq.fullname" $) $suffix) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "leasemq.metadata" (list $ $suffix "broker") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{ $key }}: {{ dig "data" $key (randAlphaNum 48 | b64enc) $existing | quote }}
{{- end }}

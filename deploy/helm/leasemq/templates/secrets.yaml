{{- /*
A hook creates each Secret that is missing. It then belongs to no revision, so no upgrade, rollback or uninstall changes it.
*/}}
{{- $wanted := list }}
{{- if and (not .Values.standby.source) (include "leasemq.userSecret" .) (not .Values.users.existingSecret) }}
{{- $wanted = append $wanted (dict "suffix" "-login" "key" "password" "value" "users.existingSecret (or set users.open=true for a broker without a login)") }}
{{- end }}
{{- if and (include "leasemq.metricsSecret" .) (not .Values.monitoring.existingSecret) }}
{{- $wanted = append $wanted (dict "suffix" "-metrics" "key" "token" "value" "monitoring.existingSecret (only with a login or TLS)") }}
{{- end }}
{{- if and (gt (int .Values.nodes) 1) (not .Values.cluster.existingSecret) }}
{{- $wanted = append $wanted (dict "suffix" "-cluster" "key" "secret" "value" "cluster.existingSecret") }}
{{- end }}
{{- if and $wanted (not (include "leasemq.isConnected" .)) }}
{{- $advice := "" }}
{{- range $wanted }}
{{- $advice = printf "%s\n- with the key %q in %s" $advice .key .value }}
{{- end }}
{{- fail (print "without access to the cluster, each render would replace the secrets of the previous one. For a dry run, pass --dry-run=server. Otherwise see docs/kubernetes.md#render-the-chart, and name a Secret" $advice) }}
{{- end }}
{{- range $wanted }}
{{- $existing := lookup "v1" "Secret" $.Release.Namespace (print (include "leasemq.fullname" $) .suffix) }}
{{- if $existing }}
{{- include "leasemq.checkGeneratedSecret" (list $ .key $existing) }}
{{- else }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "leasemq.metadata" (list $ .suffix "broker") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
data:
  {{ .key }}: {{ randAlphaNum 48 | b64enc | quote }}
{{- end }}
{{- end }}

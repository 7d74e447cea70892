{{- $monitoring := .Values.monitoring }}
{{- $isStandby := .Values.standby.source }}
{{- $hasGateway := and .Values.gateway.enabled (not $isStandby) }}
{{- if $monitoring.podMonitor.enabled }}
{{- $caKey := .Values.tls.caKey }}
{{- if .Values.tls.existingSecret }}
{{- $keys := (lookup "v1" "Secret" .Release.Namespace .Values.tls.existingSecret).data }}
{{- if and $keys (not (get $keys $caKey)) }}
{{- $caKey = "tls.crt" }}
{{- end }}
{{- end }}
{{- /* The alerts and the dashboard expect these job names. */}}
{{- $paths := dict "leasemq" "/metrics" "leasemq-groups" "/metrics/groups" "leasemq-tasks" "/metrics/tasks" }}
{{- $monitors := dict "broker" (ternary (dict "leasemq-standby" "/metrics") $paths (not (empty $isStandby))) }}
{{- if $hasGateway }}
{{- $_ := set $monitors "gateway" (dict "leasemq-gateway" "/metrics") }}
{{- end }}
{{- range $component, $jobs := $monitors }}
{{- $isBroker := and (eq $component "broker") (not $isStandby) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "leasemq.metadata" (list $ (ternary "" "-gateway" (eq $component "broker")) $component) | nindent 2 }}
    {{- with $monitoring.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{ include "leasemq.selector" (list $ $component) | fromYaml | toJson }}
  podMetricsEndpoints:
    {{- range $job, $path := $jobs }}
    - port: http
      path: {{ $path }}
      interval: {{ quote $monitoring.podMonitor.interval }}
      {{- if ne $path "/metrics" }}
      params: {group: {{ toJson $monitoring.podMonitor.groups }}}
      {{- end }}
      {{- if and $isBroker $.Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "leasemq.serverName" $ | quote }}
        ca:
          secret: {name: {{ quote $.Values.tls.existingSecret }}, key: {{ quote $caKey }}}
      {{- end }}
      {{- if and $isBroker (include "leasemq.metricsSecret" $) }}
      authorization:
        credentials: {name: {{ include "leasemq.metricsSecret" $ | quote }}, key: token}
      {{- end }}
      relabelings:
        - {targetLabel: job, replacement: {{ $job }}}
        # A pod's address changes at each restart, which the alerts would take for a lost instance.
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name], separator: /}
    {{- end }}
{{- end }}
{{- end }}
{{- if $monitoring.alerts.enabled }}
{{- $files := list (ternary "standby-alerts.yml" "alerts.yml" (not (empty $isStandby))) }}
{{- if $hasGateway }}
{{- $files = append $files "gateway-alerts.yml" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "leasemq.metadata" (list . "" "broker") | nindent 2 }}
    {{- with $monitoring.alerts.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- range $files }}
    {{- ($.Files.Get (print "files/" .) | fromYaml).groups | required (print "the chart lacks " .) | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
{{- if $monitoring.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "leasemq.metadata" (list . "-dashboard" "broker") | nindent 2 }}
    {{- with $monitoring.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  leasemq.json: {{ .Files.Get "files/leasemq.json" | required "the chart lacks the dashboard" | toJson }}
{{- end }}

{{- if .Values.networkPolicy.enabled }}
{{- $components := list "broker" }}
{{- if and .Values.gateway.enabled (not .Values.standby.source) }}
{{- $components = append $components "gateway" }}
{{- end }}
{{- range $component := $components }}
{{- $isBroker := eq $component "broker" }}
{{- $selector := include "leasemq.selector" (list $ $component) | fromYaml | toJson }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "leasemq.metadata" (list $ (ternary "" "-gateway" $isBroker) $component) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ $selector }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {} # all of this namespace
        {{- with $.Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - port: {{ ternary "leasemq" "rocketmq" $isBroker }}
        - port: http
        {{- if and $isBroker $.Values.api.enabled }}
        - port: api
        {{- end }}
    {{- if and $isBroker (gt (int $.Values.nodes) 1) }}
    - from:
        - podSelector:
            matchLabels: {{ $selector }}
      ports: [{port: peer}]
    {{- end }}
    {{- if and $.Values.monitoring.podMonitor.enabled $.Values.networkPolicy.prometheus }}
    - from: {{ toJson $.Values.networkPolicy.prometheus }}
      ports: [{port: http}]
    {{- end }}
{{- end }}
{{- end }}

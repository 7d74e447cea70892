{{/* The settings of a broker that the chart decides. They override the file, so _checks.tpl keeps them out of it. */}}
{{- define "leasemq.brokerEnv" -}}
{{- $name := include "leasemq.fullname" . }}
{{- $isCluster := gt (int .Values.nodes) 1 }}
{{- if $isCluster }}
{{- $members := list }}
{{- range until (int .Values.nodes) }}
{{- $members = append $members (printf "%s-%d=%s-%d.%s-peers.%s.svc.%s:7660" $name . $name . $name $.Release.Namespace $.Values.clusterDomain) }}
{{- end }}
- name: LEASEMQ_NODE
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- {name: LEASEMQ_CLUSTER, value: {{ join ", " $members | quote }}}
- {name: LEASEMQ_CLUSTER_SECRET_FILE, value: /etc/leasemq-cluster/secret}
{{- end }}
{{- if .Values.tls.existingSecret }}
- {name: LEASEMQ_LISTEN, value: "127.0.0.1:7650"} # for kubectl exec
- {name: LEASEMQ_TLS_LISTEN, value: "0.0.0.0:7651"}
- {name: LEASEMQ_TLS_CERT, value: /etc/leasemq-tls/tls.crt}
- {name: LEASEMQ_TLS_KEY, value: /etc/leasemq-tls/tls.key}
- {name: LEASEMQ_HTTP_TLS, value: "true"}
{{- else }}
- {name: LEASEMQ_LISTEN, value: "0.0.0.0:7650"}
- {name: LEASEMQ_HTTP_ANYWHERE, value: "true"}
{{- end }}
- {name: LEASEMQ_LISTEN_ANYWHERE, value: "true"}
- {name: LEASEMQ_HTTP, value: "0.0.0.0:7652"}
- {name: LEASEMQ_CONSOLE, value: "127.0.0.1:7656"}
{{- if .Values.api.enabled }}
- {name: LEASEMQ_API, value: "0.0.0.0:7653"}
- {name: LEASEMQ_API_TLS, value: "{{ not (empty .Values.tls.existingSecret) }}"}
{{- end }}
{{- if include "leasemq.metricsSecret" . }}
- {name: LEASEMQ_METRICS_TOKEN_FILE, value: /etc/leasemq-metrics/token}
{{- end }}
{{- if not .Values.users.open }}
- {name: LEASEMQ_FIRST_USER, value: {{ quote .Values.users.first }}}
- {name: LEASEMQ_FIRST_USER_PASSWORD_FILE, value: /etc/leasemq-user/password}
{{ include "leasemq.loginEnv" . }}
{{- end }}
{{- if not (hasKey .Values.settings "retention-size") }}
- {name: LEASEMQ_RETENTION_SIZE, value: {{ include "leasemq.retentionSize" . }}}
{{- end }}
{{- if not (or $isCluster (hasKey .Values.settings "io")) }}
- {name: LEASEMQ_IO, value: staged} # a network volume can stall, which can freeze a broker in mapped mode
{{- end }}
{{- if not (hasKey .Values.settings "log-format") }}
- {name: LEASEMQ_LOG_FORMAT, value: json}
{{- end }}
{{- end }}

{{- define "leasemq.standbyEnv" -}}
- {name: LEASEMQ_ADDR, value: {{ quote .Values.standby.source }}}
- {name: LEASEMQ_HTTP, value: "0.0.0.0:7652"}
- {name: LEASEMQ_LOG_FORMAT, value: json}
{{- if .Values.standby.passwordSecret }}
- {name: LEASEMQ_USER, value: {{ quote .Values.standby.user }}}
- {name: LEASEMQ_PASSWORD_FILE, value: /etc/leasemq-source-user/password}
{{- end }}
{{- if .Values.standby.caSecret }}
- {name: LEASEMQ_CA, value: /etc/leasemq-source-ca/ca.crt}
{{- end }}
{{- with .Values.standby.serverName }}
- {name: LEASEMQ_SERVER_NAME, value: {{ quote . }}}
{{- end }}
{{- end }}

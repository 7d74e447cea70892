{{- $selector := include "leasemq.selector" (list . "broker") | fromYaml | toJson }}
apiVersion: v1
kind: Service
metadata:
  {{- include "leasemq.metadata" (list . "" "broker") | nindent 2 }}
spec:
  # Workers take a refused connection as proof that a single broker is down, so a failed probe must not cause refusals.
  # A cluster's clients need a node that is ready.
  publishNotReadyAddresses: {{ eq (int .Values.nodes) 1 }}
  selector: {{ $selector }}
  ports:
    - {name: leasemq, port: {{ include "leasemq.port" . }}, targetPort: leasemq}
    - {name: http, port: 7652, targetPort: http}
    {{- if .Values.api.enabled }}
    - {name: api, port: 7653, targetPort: api}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "leasemq.metadata" (list . "-peers" "broker") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # no node is ready before the nodes have found each other
  selector: {{ $selector }}
  ports:
    - {name: peer, port: 7660, targetPort: peer}

{{- if and .Values.gateway.enabled (not .Values.standby.source) }}
{{- $selector := include "leasemq.selector" (list . "gateway") | fromYaml | toJson }}
{{- $secrets := dict "tls" .Values.tls.existingSecret "keys" .Values.gateway.keysSecret }}
apiVersion: v1
kind: Service
metadata:
  {{- include "leasemq.metadata" (list . "-gateway" "gateway") | nindent 2 }}
spec:
  selector: {{ $selector }}
  ports:
    - {name: rocketmq, port: 8081, targetPort: rocketmq}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "leasemq.metadata" (list . "-gateway" "gateway") | nindent 2 }}
spec:
  replicas: {{ int .Values.gateway.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels:
        {{- include "leasemq.podLabels" (list . "gateway") | nindent 8 }}
    spec:
      {{- include "leasemq.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int .Values.gateway.terminationGracePeriodSeconds }}
      containers:
        - name: gateway
          {{- include "leasemq.container" . | nindent 10 }}
          command: [leasemq-gateway]
          args:
            - --listen=0.0.0.0:8081
            - --http=0.0.0.0:8082
            - --advertise={{ include "leasemq.fullname" . }}-gateway.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:8081
            - --listen-anywhere
            {{- if $secrets.tls }}
            - --tls-cert=/etc/leasemq-tls/tls.crt
            - --tls-key=/etc/leasemq-tls/tls.key
            {{- end }}
            {{- if $secrets.keys }}
            - --keys=/etc/leasemq-keys/keys
            {{- end }}
            {{- range .Values.gateway.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "leasemq.addressEnv" . | nindent 12 }}
          ports:
            - {name: rocketmq, containerPort: 8081}
            - {name: http, containerPort: 8082}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.gateway.resources }}
          volumeMounts:
            {{- include "leasemq.secretMounts" $secrets | indent 12 }}
      volumes:
        {{- include "leasemq.secretVolumes" $secrets | indent 8 }}
{{- end }}

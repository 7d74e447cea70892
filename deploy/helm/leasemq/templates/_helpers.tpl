{{- define "leasemq.name" -}}
{{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* The name of the Service and the StatefulSet. It leaves room for the suffixes of the other objects. */}}
{{- define "leasemq.fullname" -}}
{{- $name := include "leasemq.name" . }}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- default $full .Values.fullnameOverride | trunc 50 | trimSuffix "-" }}
{{- end }}

{{/* The next three templates take a list of the context and a component. */}}
{{- define "leasemq.selector" -}}
app.kubernetes.io/name: {{ include "leasemq.name" (first .) | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "leasemq.labels" -}}
{{- $ := first . -}}
{{ include "leasemq.selector" . }}
app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "leasemq.podLabels" -}}
{{ merge (include "leasemq.labels" . | fromYaml) (first .).Values.podLabels | toYaml }}
{{- end }}

{{/* The metadata of an object. It takes a list of the context, the suffix of the name, and a component. */}}
{{- define "leasemq.metadata" -}}
{{- $ := first . -}}
name: {{ include "leasemq.fullname" $ }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "leasemq.labels" (list $ (last .)) | nindent 2 }}
{{- end }}

{{/* broker, standby, or promoted for a standby that has stopped to be promoted. */}}
{{- define "leasemq.role" -}}
{{ if not .Values.standby.source }}broker{{ else if .Values.standby.promote }}promoted{{ else }}standby{{ end }}
{{- end }}

{{- define "leasemq.clusterSecret" -}}
{{ default (printf "%s-cluster" (include "leasemq.fullname" .)) .Values.cluster.existingSecret }}
{{- end }}

{{/* Nothing if Helm renders without access to the cluster. With access, even an empty list has a kind. */}}
{{- define "leasemq.isConnected" -}}
{{ if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* The Secret with the first user's password, or nothing for an open broker. */}}
{{- define "leasemq.userSecret" -}}
{{- if not .Values.users.open }}
{{- default (printf "%s-login" (include "leasemq.fullname" .)) .Values.users.existingSecret }}
{{- end }}
{{- end }}

{{/* The Secret with the token for metrics, or nothing if they need no token. */}}
{{- define "leasemq.metricsSecret" -}}
{{- if and (not .Values.standby.source) (or .Values.tls.existingSecret (not .Values.users.open) .Values.monitoring.existingSecret) }}
{{- default (printf "%s-metrics" (include "leasemq.fullname" .)) .Values.monitoring.existingSecret }}
{{- end }}
{{- end }}

{{- define "leasemq.host" -}}
{{ include "leasemq.fullname" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "leasemq.serverName" -}}
{{ default (include "leasemq.host" .) .Values.tls.serverName }}
{{- end }}

{{- define "leasemq.port" -}}
{{ if .Values.tls.existingSecret }}7651{{ else }}7650{{ end }}
{{- end }}

{{/*
settings.segment-size as text. A number from a values file or from an earlier revision is a float, which toString would
print with an exponent.
*/}}
{{- define "leasemq.segmentSize" -}}
{{- $size := get .Values.settings "segment-size" }}
{{- if kindIs "float64" $size }}{{ toJson $size }}{{ else }}{{ toString $size }}{{ end }}
{{- end }}

{{/*
The bytes of a size such as "64MiB", or any other text as it is. As in the broker, all units are powers of 1024. The chart
of 0.12 has written sizes such as "6.7108864e+07" into the annotations of its releases.
*/}}
{{- define "leasemq.bytes" -}}
{{- $size := lower . | nospace }}
{{- if regexMatch "^[0-9.]+(e\\+[0-9]+)?([kmgt]i?)?b?$" $size }}
{{- $unit := get (dict "" 1 "k" 1024 "m" 1048576 "g" 1073741824 "t" 1099511627776) (regexFind "[kmgt]" $size) }}
{{- mulf (regexFind "^[0-9.e+]+" $size) $unit | int64 }}
{{- else }}
{{- . }}
{{- end }}
{{- end }}

{{/* Four fifths of the volume. */}}
{{- define "leasemq.retentionSize" -}}
{{- $size := .Values.persistence.size }}
{{- $unitMB := get (dict "M" 1 "G" 1000 "T" 1000000) (regexFind "[MGT]" $size) }}
{{- $mb := div (mul (regexFind "[0-9]+" $size) $unitMB 4) 5 }}
{{- if mod $mb 1000 }}{{ $mb }}MB{{ else }}{{ div $mb 1000 }}GB{{ end }}
{{- end }}

{{/* What the specifications of all pods have in common. */}}
{{- define "leasemq.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false # they would set LEASEMQ_ variables, which are settings
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "leasemq.container" -}}
{{- $repository := required "name the image with --set image.repository=REGISTRY/leasemq" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (default .Chart.AppVersion .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
{{- end }}

{{- define "leasemq.commandResources" -}}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {cpu: 250m, memory: 256Mi} # a quota on a limit admits no pod without it
{{- end }}

{{/* The annotations of a pod that runs one command. Kubernetes refuses one for AppArmor that names a missing container. */}}
{{- define "leasemq.commandAnnotations" -}}
{{- $shared := omit (.Values.podAnnotations | default dict) "container.apparmor.security.beta.kubernetes.io/broker" -}}
{{ mergeOverwrite $shared (.Values.jobAnnotations | default dict) | toJson }}
{{- end }}

{{/*
The variables with which a client reaches the Service. It trusts the public CAs and all certificates of the Secret at
/etc/leasemq-tls, because not every issuer puts its CA there.
*/}}
{{- define "leasemq.addressEnv" -}}
- {name: LEASEMQ_ADDR, value: "{{ include "leasemq.host" . }}.{{ .Values.clusterDomain }}:{{ include "leasemq.port" . }}"}
{{- if .Values.tls.existingSecret }}
- {name: LEASEMQ_TLS, value: "true"}
- {name: SSL_CERT_DIR, value: /etc/leasemq-tls}
- {name: LEASEMQ_SERVER_NAME, value: {{ include "leasemq.serverName" . | quote }}}
{{- end }}
{{- end }}

{{- define "leasemq.loginEnv" -}}
{{- if not .Values.users.open -}}
- {name: LEASEMQ_USER, value: {{ quote .Values.users.first }}}
- {name: LEASEMQ_PASSWORD_FILE, value: /etc/leasemq-user/password}
{{- end }}
{{- end }}

{{/*
The next two templates take a map of volumes' names to Secrets, and leave out the empty ones. They mount a whole Secret at
/etc/leasemq-NAME, because a file with a subPath would not be renewed.
*/}}
{{- define "leasemq.secretMounts" -}}
{{- range $name, $secret := . }}
{{- if $secret }}
- {name: {{ $name }}, mountPath: /etc/leasemq-{{ $name }}, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{- define "leasemq.secretVolumes" -}}
{{- range $name, $secret := . }}
{{- if $secret }}
- name: {{ $name }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440
{{- end }}
{{- end }}
{{- end }}

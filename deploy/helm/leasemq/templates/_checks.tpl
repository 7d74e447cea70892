{{/* Refuses values that cannot work together. */}}
{{- define "leasemq.checkValues" -}}
{{- range $key := list "addr" "api" "api-tls" "cluster" "cluster-listen" "cluster-secret-file" "cluster-tls" "console" "data" "first-user" "first-user-password-file" "http" "http-anywhere" "http-tls" "listen" "listen-anywhere" "metrics-token-file" "node" "tls-cert" "tls-key" "tls-listen" }}
{{- if hasKey $.Values.settings $key }}
{{- fail (printf "settings.%s is decided by the chart: remove it, and see the chart's values.yaml" $key) }}
{{- end }}
{{- range $.Values.extraEnv }}
{{- if eq .name (print "LEASEMQ_" (upper $key | replace "-" "_")) }}
{{- fail (printf "%s is decided by the chart: remove it from extraEnv, and see the chart's values.yaml" .name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (gt (int .Values.nodes) 1) (ne (dig "fsync" "always" .Values.settings | toString) "always") }}
{{- fail "the nodes of a cluster do not start with another flush policy than always: remove settings.fsync" }}
{{- end }}
{{- if and .Values.standby.source (gt (int .Values.nodes) 1) }}
{{- fail "a standby is one pod: set nodes=1. After its promotion, it can grow into a cluster" }}
{{- end }}
{{- if and .Values.users.open .Values.users.existingSecret }}
{{- fail "an open broker has no first user: set users.open=false, or remove users.existingSecret" }}
{{- end }}
{{- if and .Values.standby.source (not .Values.users.open) (not .Values.users.existingSecret) }}
{{- fail "a standby inherits the users of its source: name a Secret with the password of the source's first user in users.existingSecret, or set users.open=true if the source has no users" }}
{{- end }}
{{- if and .Values.api.enabled .Values.users.open }}
{{- fail "callers of the HTTP API need a user: set users.open=false" }}
{{- end }}
{{- if and .Values.gateway.enabled (not .Values.users.open) (not .Values.gateway.keysSecret) }}
{{- fail "with users, the gateway needs access keys: set gateway.keysSecret, or users.open=true for a broker without a login" }}
{{- end }}
{{- end }}

{{/*
Refuses a change unless the operator has confirmed it. It takes a list of the context, the name of the check, and the
reason. The confirmation names the revision, so that --reuse-values cannot carry it into a later upgrade.
*/}}
{{- define "leasemq.refuseUnlessConfirmed" -}}
{{- $ := first . }}
{{- $token := printf "%s-%d" (index . 1) $.Release.Revision }}
{{- if not (has $token (splitList "+" $.Values.confirm)) }}
{{- $kept := regexFindAll (printf "[a-z]+-%d\\b" $.Release.Revision) $.Values.confirm -1 }}
{{- fail (printf "%s --set confirm=%s" (last .) (join "+" (append $kept $token))) }}
{{- end }}
{{- end }}

{{/* Compares the values with what is installed. Without a connection to the cluster, every lookup is empty. */}}
{{- define "leasemq.checkChange" -}}
{{- $name := include "leasemq.fullname" . }}
{{- $nodes := int .Values.nodes }}
{{- $volumes := 0 }}
{{- range until 5 }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- $volumes = add1 . }}
{{- end }}
{{- end }}
{{- $installed := dict }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if eq (dig "annotations" "leasemq/owner" "" .metadata) (printf "%s/%s" $.Release.Name $.Chart.Name) }}
{{- $installed = . }}
{{- end }}
{{- end }}
{{- if $installed }}
{{- include "leasemq.checkUpgrade" (list . $installed) }}
{{- else if gt $volumes $nodes }}
{{- include "leasemq.refuseUnlessConfirmed" (list . "volumes" (printf "the volumes data-%s-0 to -%d belong to an earlier cluster, and fewer nodes could lose its data. Set nodes=%d. If 'leasemq cluster remove' has removed the other nodes, add" $name (sub $volumes 1) $volumes)) }}
{{- end }}
{{- if and (or $installed $volumes) (not (or .Values.standby.source .Values.users.open .Values.users.existingSecret)) }}
{{- include "leasemq.checkGeneratedPassword" (list . (dig "metadata" "annotations" dict $installed)) }}
{{- end }}
{{- end }}

{{/*
Refuses to invent a password for a broker that has data. It takes a list of the context and the installed annotations,
which are empty if only the volumes are left.
*/}}
{{- define "leasemq.checkGeneratedPassword" -}}
{{- $ := first . }}
{{- $was := last . }}
{{- $secret := include "leasemq.userSecret" $ }}
{{- $wasSecret := dig "leasemq/user-secret" $secret $was }}
{{- if and (not $wasSecret) (eq (get $was "leasemq/role") "broker") }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "login" "this release has no login, and turning one on cuts off every client without a password. To let every pod keep all rights, set users.open=true. For a login, name a Secret with a password in users.existingSecret, or let the chart create one with") }}
{{- else if or (ne $wasSecret $secret) (not (lookup "v1" "Secret" $.Release.Namespace $secret)) }}
{{- fail (printf "the broker has data already, which a new password would not open. Name a Secret with the password of its user %s in users.existingSecret, or set users.open=true if it has no users" $.Values.users.first) }}
{{- end }}
{{- end }}

{{/* Refuses a Secret that is unusable, or that Helm would delete. It takes a list of the context, a key and the Secret. */}}
{{- define "leasemq.checkGeneratedSecret" -}}
{{- $ := first . }}
{{- $key := index . 1 }}
{{- $secret := last . }}
{{- if not (dig "data" $key "" $secret) }}
{{- fail (printf "the Secret %s has no key %q. Add that key, or name another Secret in the chart's values" $secret.metadata.name $key) }}
{{- end }}
{{- /* The revisions of 0.11, whose ConfigMap has only one key, own the Secrets. A replaced Secret lacks their annotation. */}}
{{- $nodes := lookup "v1" "ConfigMap" $.Release.Namespace (print (include "leasemq.fullname" $) "-nodes") }}
{{- if and $nodes (not $nodes.data.volumes) (ne (dig "annotations" "helm.sh/resource-policy" "" $secret.metadata) "keep") }}
{{- fail (printf "Helm would delete the Secret %s in this upgrade. To keep it, first run: kubectl annotate secret --namespace %s %s helm.sh/resource-policy=keep" $secret.metadata.name $.Release.Namespace $secret.metadata.name) }}
{{- end }}
{{- end }}

{{/* It takes a list of the context and the installed StatefulSet. */}}
{{- define "leasemq.checkUpgrade" -}}
{{- $ := first . }}
{{- $installed := last . }}
{{- $name := include "leasemq.fullname" $ }}
{{- $nodes := int $.Values.nodes }}
{{- $was := $installed.metadata.annotations }}
{{- $before := int (get $was "leasemq/nodes") }}

{{- if ne $installed.metadata.name $name }}
{{- fail (printf "the release's objects would be renamed from %s to %s, and would start with empty volumes. Keep the names" $installed.metadata.name $name) }}
{{- end }}

{{- /* Kubernetes would refuse the StatefulSet's new selector, but change those of the Services. */}}
{{- $label := index $installed.spec.selector.matchLabels "app.kubernetes.io/name" }}
{{- if ne $label (include "leasemq.name" $) }}
{{- fail (printf "the Services would no longer select the pods, which are labeled %s. Keep nameOverride as it is" $label) }}
{{- end }}

{{- $claim := (first $installed.spec.volumeClaimTemplates).spec }}
{{- if or (ne (get $was "leasemq/size") $.Values.persistence.size) (ne (default "" $claim.storageClassName) $.Values.persistence.storageClass) }}
{{- fail "Kubernetes cannot change the volumes of a StatefulSet, so persistence must stay as it is. To enlarge them, see docs/kubernetes.md#scale" }}
{{- end }}

{{- $change := printf "%s to %s" (get $was "leasemq/role") (include "leasemq.role" $) }}
{{- if has $change (list "broker to standby" "broker to promoted") }}
{{- fail "this release is a broker, whose data a standby cannot take over. Install the standby as a new release" }}
{{- else if eq $change "standby to broker" }}
{{- fail "a broker cannot start on the copy of a standby. First upgrade with --set standby.promote=true" }}
{{- else if eq $change "promoted to broker" }}
{{- $job := lookup "batch/v1" "Job" $.Release.Namespace (print $name "-promote") }}
{{- if and $job (not (dig "status" "succeeded" 0 $job)) }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "promotion" (printf "the Job %s-promote has not succeeded, and a broker cannot start on the copy of a standby. Read the Job's log, and upgrade with standby.promote=true again. If the log says that the copy is promoted already, add" $name)) }}
{{- end }}
{{- else if eq $change "broker to broker" }}
{{- include "leasemq.checkBrokerChange" (list $ $was) }}
{{- if not (or $installed.spec.replicas $.Values.stopped) }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "start" "this release is stopped. If a standby has taken over, starting it would deliver finished jobs again. To keep it stopped, set stopped=true. To start it, add") }}
{{- end }}
{{- end }}

{{- if and (gt $before 1) (eq $nodes 1) }}
{{- fail (printf "a cluster of %d nodes cannot become a single broker, because one node may lack confirmed data. Restore a backup into a new release instead" $before) }}
{{- else if lt $nodes $before }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "shrink" (printf "the cluster still counts %d nodes, so stopping two would leave it without a majority at the next restart. Remove them as docs/kubernetes.md#scale says, and then add" $before)) }}
{{- end }}

{{- if gt $before 1 }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace (get $was "leasemq/cluster-secret") }}
{{- $new := lookup "v1" "Secret" $.Release.Namespace (include "leasemq.clusterSecret" $) }}
{{- if or (not $new) (ne (dig "data" "secret" "" $old) (dig "data" "secret" "" $new)) }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "secret" (printf "the Secret %s is missing or differs from the one that the nodes have, so restarted nodes could not join the others. Give it the same key \"secret\". If you will delete all pods at once, add" (include "leasemq.clusterSecret" $))) }}
{{- end }}

{{- /* A StatefulSet restarts its last pod first, even while another pod is down. */}}
{{- $count := int (min $nodes $before) }}
{{- $down := list }}
{{- range until $count }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if not $isReady }}
{{- $down = append $down (printf "%s-%d" $name .) }}
{{- end }}
{{- end }}
{{- if and (not $.Values.stopped) (eq (len $down) (int (div $count 2))) (not (has (printf "%s-%d" $name (sub $count 1)) $down)) }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "degraded" (printf "restarting a node would leave the cluster without a majority while these are not ready: %s. Wait for them, or accept an outage with" (join ", " $down))) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Refuses changes that cut off clients or new nodes. It takes a list of the context and the installed annotations. */}}
{{- define "leasemq.checkBrokerChange" -}}
{{- $ := first . }}
{{- $was := last . }}
{{- if ne (get $was "leasemq/port") (include "leasemq.port" $) }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "tls" (printf "turning TLS on or off closes port %s of the Service, and cuts off every client. Stop the workers, and then add" (get $was "leasemq/port"))) }}
{{- end }}
{{- if and (get $was "leasemq/user-secret") $.Values.users.open }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "users" "the broker keeps its users, but with users.open the chart's own clients cannot log in, and metrics may need no token. If you want that, add") }}
{{- end }}
{{- $bytesBefore := get $was "leasemq/segment-size" | include "leasemq.bytes" }}
{{- if ne $bytesBefore (include "leasemq.segmentSize" $ | include "leasemq.bytes") }}
{{- include "leasemq.refuseUnlessConfirmed" (list $ "segments" "the volumes keep their segment size, and a new node with another settings.segment-size could not join them. If the new value is the size that the volumes have, add") }}
{{- end }}
{{- end }}

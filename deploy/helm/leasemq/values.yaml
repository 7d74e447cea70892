# The values of the chart. docs/kubernetes.md has the procedures.

image:
  repository: "" # required; build the image from deploy/Containerfile
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# 1 for a single broker, or 3 or 5 for a cluster.
nodes: 1

# Runs no broker and no standby, and keeps the volumes. Set it on the old site when a standby takes over.
stopped: false

cluster:
  # A Secret whose key "secret" the nodes share. By default, the chart creates one, and keeps it after an uninstall.
  # "helm template" and Argo CD cannot create Secrets, here and below.
  existingSecret: ""
  # required gives each node a machine of its own. preferred also runs on fewer machines, which can then fail together.
  antiAffinity: required

# With a source, this release is a standby of another release, and serves no clients.
standby:
  source: "" # HOST:PORT of the source, such as leasemq.production.svc:7651
  user: standby
  passwordSecret: "" # a Secret with that user's password under the key "password"
  caSecret: "" # a Secret with the source's CA under the key "ca.crt"; it turns TLS on
  serverName: "" # a name in the source's certificate; default: the host of source
  promote: false # stops the standby and promotes its copy

tls:
  # A Secret with the keys "tls.crt" and "tls.key". Clients then use port 7651. A renewal needs no restart.
  existingSecret: ""
  caKey: ca.crt # the key of that Secret with which Prometheus verifies the certificate; tls.crt if it is missing
  serverName: "" # a name in the certificate; default: SERVICE.NAMESPACE.svc

users:
  # A Secret with the first user's password under the key "password". Default: the chart creates SERVICE-login.
  existingSecret: ""
  first: admin
  open: false # creates no user, so every pod that reaches the broker has all rights

# Topics, groups, schedules and rights, as "leasemq apply" reads them. They are applied after each install, upgrade and
# rollback. Write them here, or pass a file with --set-file definitions=queues.yaml.
definitions:

# Further settings of the broker, as in its configuration file, such as "shard: a". A change restarts the pods.
settings: {}

api:
  enabled: false # serves the HTTP API on port 7653; not with users.open

persistence:
  size: 50Gi # retention-size, which deletes only finished jobs, is four fifths of this, unless "settings" has it
  storageClass: "" # default: the default class

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}

# The gateway for RocketMQ clients, at SERVICE-gateway:8081. With TLS, it uses the broker's certificate.
gateway:
  enabled: false
  replicas: 1
  keysSecret: "" # a Secret with the access keys under the key "keys"; required unless users.open
  extraArgs: []
  terminationGracePeriodSeconds: 30 # keep it above the gateway's --shutdown-timeout
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}

monitoring:
  # With TLS or a login, metrics need the token under the key "token" of this Secret. Default: the chart creates one.
  existingSecret: ""
  podMonitor:
    enabled: false # needs the Prometheus operator
    interval: 15s
    groups: [".*"] # the groups that get metrics of their own
    labels: {} # the labels by which your Prometheus selects monitors
  alerts:
    enabled: false # needs the Prometheus operator. The rules cover all releases, so enable them for only one broker.
    labels: {}
  dashboard:
    enabled: false # a ConfigMap for Grafana's sidecar
    labels: {grafana_dashboard: "1"}

networkPolicy:
  enabled: true # admits the pods of this namespace, and those below
  clients: [] # further peers, as in the "from" of a NetworkPolicy
  prometheus: # the peers that may reach the HTTP port if the monitor is enabled
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

# These apply to the broker's pods. nodeSelector, tolerations, podLabels and the security contexts also apply to the
# others, and podAnnotations also apply to the Jobs and to the pod of "helm test".
nodeSelector: {}
tolerations: []
affinity: {} # a podAntiAffinity here replaces cluster.antiAffinity
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
jobAnnotations: {} # they override podAnnotations for the Jobs and the test, whose pods a sidecar must not keep running
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

clusterDomain: cluster.local
nameOverride: ""
fullnameOverride: ""

# Lets one upgrade pass a check. The refusal names the value, which is valid only for that upgrade.
confirm: ""

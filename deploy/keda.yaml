# Workers that KEDA scales by the demand of their group, down to zero. The broker is the Service "leasemq" in the
# namespace "default", from the chart or a manifest. Replace the image and the command by yours, then run:
#
#   leasemq topic create prompts
#   leasemq group create inference --topic prompts --profile jobs
#   kubectl apply -f keda.yaml
#
# For an open broker, delete the lines that end with "# login".
apiVersion: apps/v1
kind: Deployment
metadata:
  name: inference
  labels: {app.kubernetes.io/name: inference}
spec: # KEDA sets the number of replicas
  strategy:
    rollingUpdate: {maxUnavailable: 0} # needs room for extra pods during an update
  selector:
    matchLabels: {app.kubernetes.io/name: inference}
  template:
    metadata:
      labels: {app.kubernetes.io/name: inference}
    spec:
      # Scaling down also stops busy workers. Set --finish-within above the longest job, and this period 15 s above it.
      terminationGracePeriodSeconds: 615
      enableServiceLinks: false # they would set LEASEMQ_ variables, which are settings
      securityContext: {fsGroup: 65532} # login
      volumes: [{name: login, secret: {secretName: leasemq-login, defaultMode: 288}}] # login
      containers:
        - name: worker
          image: inference
          command: [leasemq, work, --topic=prompts, --group=inference, --workers=2, --finish-within=10m,
                    "--health=:7655", --, ./infer]
          ports: [{name: health, containerPort: 7655}]
          # A rolling update stops an old pod only when a new one is ready. With --persistent, that is after its processes
          # have loaded their models. Neither probe fails during an outage of the broker.
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: health}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          env:
            - {name: LEASEMQ_ADDR, value: "leasemq:7650"} # this Service needs no --behind-proxy
            - {name: LEASEMQ_USER, value: admin} # login
            - {name: LEASEMQ_PASSWORD_FILE, value: /etc/leasemq-login/password} # login
          volumeMounts: [{name: login, mountPath: /etc/leasemq-login, readOnly: true}] # login
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: inference
spec:
  scaleTargetRef: {name: inference}
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 5 # seconds
  cooldownPeriod: 300 # seconds without demand before the last worker stops
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp: # the demand can be too high until the workers have looked at a large backlog
          policies: [{type: Pods, value: 4, periodSeconds: 60}]
  triggers:
    - type: metrics-api
      metricType: AverageValue
      metadata:
        url: http://leasemq.default.svc:7652/metrics/groups?group=inference
        format: prometheus
        valueLocation: leasemq_group_demand{group="inference"}
        targetValue: "2" # handlers per worker, as in --workers
        authMode: bearer # login
      authenticationRef: {name: leasemq-metrics} # login
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: leasemq-metrics
spec:
  secretTargetRef:
    - {parameter: token, name: leasemq-metrics, key: token}
---
# The broker's own network policy admits only its namespace. This one adds KEDA to the HTTP port. Remove it if the broker
# has no policy, because it would then exclude all other clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: leasemq-keda
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: leasemq}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: keda}
      ports: [{port: http}]

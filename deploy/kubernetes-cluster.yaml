# A cluster of three nodes, each with a volume. Replace the image by yours (deploy/Containerfile), then:
#   kubectl create secret generic leasemq-cluster --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply -f kubernetes-cluster.yaml
# After a later change, restart the pods with deploy/kubernetes-restart.
#
# Kubernetes refuses the StatefulSet until you have chosen who may connect. For a login as "admin", which cuts off running
# clients that have no password, create these Secrets, and delete the line that ends with "# choose":
#   kubectl create secret generic leasemq-login --from-literal=password="$(openssl rand -hex 24)"
#   kubectl create secret generic leasemq-metrics --from-literal=token="$(openssl rand -hex 24)"
# For an open broker, in which every pod that reaches it has all rights, also delete the lines that end with "# login".
#
# Programs in the namespace reach it as leasemq:7650. The policy at the end keeps others out.
# docs/kubernetes.md explains the rest, and the Helm chart has more options.
apiVersion: v1
kind: Service
metadata:
  name: leasemq
  labels: {app.kubernetes.io/name: leasemq}
spec:
  # Any ready node serves a client.
  selector: {app.kubernetes.io/name: leasemq}
  ports:
    - {name: leasemq, port: 7650, targetPort: leasemq}
    - {name: http, port: 7652, targetPort: http}
---
apiVersion: v1
kind: Service
metadata:
  name: leasemq-peers
  labels: {app.kubernetes.io/name: leasemq}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # no node is ready before the nodes have found each other
  selector: {app.kubernetes.io/name: leasemq}
  ports:
    - {name: peer, port: 7660, targetPort: peer}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: leasemq
  labels:
    app.kubernetes.io/name: leasemq
    leasemq/refused: "choose a login or an open broker at the top of this file" # choose
spec:
  serviceName: leasemq-peers
  replicas: 3 # LEASEMQ_CLUSTER must list them all
  podManagementPolicy: Parallel # the first node is not ready until the others run
  # With a partition as high as replicas, a change reaches no pod, not even a lost one. kubernetes-restart lowers it by one
  # pod at a time, and only while the disruption budget allows that pod to stop.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 3}}
  selector:
    matchLabels: {app.kubernetes.io/name: leasemq}
  template:
    metadata:
      labels: {app.kubernetes.io/name: leasemq}
    spec:
      # A graceful shutdown takes at most 10 s if the disk keeps up.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false # they would set LEASEMQ_ variables, which are settings
      affinity:
        podAntiAffinity: # two nodes on one machine would fail together
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: leasemq}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: broker
          image: leasemq
          env:
            - name: LEASEMQ_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # A node listens on its own entry. The pod's /etc/hosts has the full name, so that needs no DNS.
            - name: LEASEMQ_CLUSTER
              value: >-
                leasemq-0=leasemq-0.leasemq-peers.$(NAMESPACE).svc.cluster.local:7660,
                leasemq-1=leasemq-1.leasemq-peers.$(NAMESPACE).svc.cluster.local:7660,
                leasemq-2=leasemq-2.leasemq-peers.$(NAMESPACE).svc.cluster.local:7660
            - {name: LEASEMQ_CLUSTER_SECRET_FILE, value: /etc/leasemq-cluster/secret}
            - {name: LEASEMQ_LISTEN, value: "0.0.0.0:7650"}
            - {name: LEASEMQ_LISTEN_ANYWHERE, value: "true"}
            - {name: LEASEMQ_HTTP, value: "0.0.0.0:7652"}
            - {name: LEASEMQ_HTTP_ANYWHERE, value: "true"}
            - {name: LEASEMQ_CONSOLE, value: "127.0.0.1:7656"} # for kubectl port-forward
            - {name: LEASEMQ_RETENTION_SIZE, value: 40GB} # four fifths of the volume
            - {name: LEASEMQ_LOG_FORMAT, value: json}
            - {name: LEASEMQ_FIRST_USER, value: admin} # login
            - {name: LEASEMQ_FIRST_USER_PASSWORD_FILE, value: /etc/leasemq-user/password} # login
            - {name: LEASEMQ_USER, value: admin} # login
            - {name: LEASEMQ_PASSWORD_FILE, value: /etc/leasemq-user/password} # login
            - {name: LEASEMQ_METRICS_TOKEN_FILE, value: /etc/leasemq-metrics/token} # login
          ports:
            - {name: leasemq, containerPort: 7650}
            - {name: http, containerPort: 7652}
            - {name: peer, containerPort: 7660}
          # A node is ready when it has a vote, knows a leader and has caught up. The disruption budget counts ready pods.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: "/readyz?exclude=disk", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/leasemq}
            - {name: user, mountPath: /etc/leasemq-user, readOnly: true} # login
            - {name: metrics, mountPath: /etc/leasemq-metrics, readOnly: true} # login
            - {name: secret, mountPath: /etc/leasemq-cluster, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: leasemq-cluster, defaultMode: 288} # 0440
        - {name: user, secret: {secretName: leasemq-login, defaultMode: 288}} # login
        - {name: metrics, secret: {secretName: leasemq-metrics, defaultMode: 288}} # login
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: leasemq
spec:
  maxUnavailable: 1 # the other two are a majority
  selector:
    matchLabels: {app.kubernetes.io/name: leasemq}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: leasemq
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: leasemq}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {} # all of this namespace
      ports: [{port: leasemq}, {port: http}]
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: leasemq}
      ports: [{port: peer}]

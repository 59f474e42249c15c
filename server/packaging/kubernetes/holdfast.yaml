# A cluster of three members. Before the first `kubectl apply`, make the secret it reads:
#
#   kubectl create secret generic holdfast --from-literal=password=… --from-literal=raft-secret=… \
#     --from-literal=admin-token=… --from-literal=metrics-token=…
#
# Give Prometheus the metrics-token. The admin-token can run every command.
#
# The cluster forms once all pods run. For five members set `replicas` to 5, and add their addresses to
# --raft-peers.
apiVersion: v1
kind: ConfigMap
metadata:
  # Each release has its own, so that an old pod that restarts during an update can still read its file.
  name: holdfast-0.11.0
  labels: {app.kubernetes.io/name: holdfast}
data:
  holdfast.conf: |
    port 6379
    # For probes and Prometheus, which come from other machines. Metrics need a token.
    admin-bind * -::*
    admin-port 9121
    raft yes
    raft-port 16379
    # Below the container's limit: what is above it for snapshots and buffers.
    maxmemory 1536mb
    activedefrag yes
    active-defrag-cycle-max 90
---
# For clients. Any member serves any client.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
  labels: {app.kubernetes.io/name: holdfast}
spec:
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
---
# For Celery's workers, which lose a task if their connections go to different members and one of those fails.
# It is no default, because it keeps a client at a dead machine until Kubernetes notices.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-sticky
  labels: {app.kubernetes.io/name: holdfast}
spec:
  sessionAffinity: ClientIP
  # The longest time that Kubernetes allows. A worker may open a further connection long after its first.
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 86400}}
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
---
# Gives each member a name of its own. Members must find one another before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-members
  labels: {app.kubernetes.io/name: holdfast}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
    - name: raft
      port: 16379
      targetPort: raft
    - name: admin
      port: 9121
      targetPort: admin
---
# Drained machines take one member at a time, so that a majority stays.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
  labels: {app.kubernetes.io/name: holdfast}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
  labels: {app.kubernetes.io/name: holdfast}
spec:
  serviceName: holdfast-members
  replicas: 3
  # A member is ready only with a majority, so after an outage all must start at once. Updates are
  # paced by rollout-guard.yaml.
  podManagementPolicy: Parallel
  # Cluster DNS caches a pod's old address for up to 30 s. The next pod is updated only after that.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast}
    spec:
      # Time to hand over leadership, to let clients go, and to end.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 6379
        runAsGroup: 6379
        fsGroup: 6379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Two members on one machine would be lost together.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: holdfast}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast}
      containers:
        - name: holdfast
          image: holdfast:0.11.0
          args:
            - /etc/holdfast/holdfast.conf
            - --raft-announce
            - $(POD_NAME).holdfast-members
            - --raft-peers
            - holdfast-0.holdfast-members:6379
            - holdfast-1.holdfast-members:6379
            - holdfast-2.holdfast-members:6379
            - --availability-zone
            - $(ZONE)
          env:
            # Kubernetes 1.35 and later copy this label from the machine. Without it the zone is empty.
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: HOLDFAST_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: holdfast
                  key: password
            - name: HOLDFAST_RAFT_SECRET
              valueFrom:
                secretKeyRef:
                  name: holdfast
                  key: raft-secret
            - name: HOLDFAST_ADMIN_TOKEN
              valueFrom:
                secretKeyRef:
                  name: holdfast
                  key: admin-token
            - name: HOLDFAST_METRICS_TOKEN
              valueFrom:
                secretKeyRef:
                  name: holdfast
                  key: metrics-token
                  optional: true
            # Only while raft-secret is being replaced.
            - name: HOLDFAST_RAFT_SECRET_ALTERNATE
              valueFrom:
                secretKeyRef:
                  name: holdfast
                  key: raft-secret-alternate
                  optional: true
            # For redis-cli in the container.
            - name: REDISCLI_AUTH
              value: $(HOLDFAST_PASSWORD)
          ports:
            - name: redis
              containerPort: 6379
            - name: raft
              containerPort: 16379
            - name: admin
              containerPort: 9121
          # Live while it loads its data; ready with its data and a leader.
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
            # Ten minutes.
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            periodSeconds: 5
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec:
                # The pause lets the services forget this member before it closes its connections.
                command: [sh, -c, "holdfast-member hand-over; sleep 5"]
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            # No limit of CPU: a throttled leader loses its leadership.
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: config
              mountPath: /etc/holdfast
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: holdfast-0.11.0
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi

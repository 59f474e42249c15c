# Number of nodes. Before you lower it, remove the members of the last pods with RAFT.NODE REMOVE.
# With fewer than three, every restart of a pod is an outage.
replicas: 3

# Lets an update replace a ready pod only while all pods are available. It takes effect from Kubernetes
# 1.30 on, and needs the right to create ValidatingAdmissionPolicies, which belong to no namespace.
rolloutGuard: true

global:
  # Precedes image.repository, unless that names a registry itself.
  imageRegistry: ""
  # Added to image.pullSecrets. Each is a name, or {name: …}.
  # imagePullSecrets: []

image:
  repository: holdfast
  # Empty for the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Directives of the server, such as raft-groups or raft-split-size. They override those that the chart
# sets. A list gives one line for each item. They show in the pods' annotations, so put no secret here.
config:
  # `auto` is three quarters of resources.limits.memory, and at least 64 MiB below it, but never less than half.
  # Without a limit it is 1536mb.
  maxmemory: auto

# A request that exceeds its limit is lowered to that.
resources:
  requests: {cpu: "1", memory: 2Gi}
  # No CPU limit: a throttled leader loses its leadership.
  limits: {memory: 2Gi}

# Kubernetes does not let an upgrade change these.
persistence:
  size: 20Gi
  # Empty for the default class.
  storageClass: ""

auth:
  # With neither `password` nor `existingSecret`, the chart generates a password. `helm template` and
  # Argo CD need one of the two.
  password: ""
  # A Secret with the password, which takes precedence. It may also have the keys raft-secret,
  # raft-secret-alternate, admin-token and metrics-token.
  existingSecret: ""
  existingSecretPasswordKey: password

tls:
  # TLS only, for clients and between members.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt, valid for both server and client authentication. If empty,
  # the chart generates one that lasts ten years. `helm template` and Argo CD need your own.
  existingSecret: ""
  # Whether clients need a certificate as well as the password.
  requireClientCertificate: false

backup:
  # s3://bucket/prefix, or file:///path on one of extraVolumes that all pods share. Empty for no backup.
  url: ""
  # For stores other than Amazon S3.
  endpoint: ""
  region: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Not needed if the service account has access.
  credentialsSecret: ""
  # A Secret whose `key`, of at least 32 characters, encrypts the backup. The chart never generates it,
  # because it must outlive the Kubernetes cluster.
  keySecret: ""

# Founds a new cluster from a backup, with the endpoint, region, credentials and key under `backup`.
restore:
  # Must differ from backup.url.
  url: ""
  # A time in RFC 3339, or empty for the latest state.
  until: ""

# Resources of the Prometheus operator.
metrics:
  podMonitor: false
  interval: 15s
  # The text of a rule file, for a PrometheusRule:
  #   --set-file metrics.rules=server/packaging/monitoring/alerts.yml
  rules: ""
  # The labels by which your Prometheus selects both.
  labels: {}

# Each is `required` or `preferred`.
spread:
  # No two pods on one machine.
  machines: required
  # Equally many pods in each zone. With `required`, machines without a zone get no pods.
  zones: preferred

# The zone that should lead, usually the application's. It needs Kubernetes 1.35.
preferredZone: ""

# The Service FULLNAME. Of these, FULLNAME-sticky, which is for Celery's workers, takes only trafficDistribution.
service:
  type: ClusterIP
  # PreferClose keeps each client in its own zone, even while that zone's machine is dead: see the README.
  # It needs Kubernetes 1.31.
  trafficDistribution: ""
  annotations: {}

networkPolicy:
  # Closes the members' port to all other pods.
  enabled: false
  # If false, the client and admin ports admit only pods of this namespace with the label FULLNAME-client: "true".
  allowExternal: true
  # Further ingress rules, for example for Prometheus at port 9121.
  extraIngress: []

serviceAccount:
  # For example the cloud role that may write the backup.
  annotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 6379
  runAsGroup: 6379
  fsGroup: 6379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

clusterDomain: cluster.local
# Replaces "holdfast" in names and labels. Neither override can change after the installation.
nameOverride: ""
# Empty for RELEASE-holdfast, or the release's name if that contains "holdfast".
fullnameOverride: ""
podAnnotations: {}
podLabels: {}
nodeSelector: {}
# For example nodeAffinity. The chart adds the anti-affinity of spread.machines.
affinity: {}
tolerations: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

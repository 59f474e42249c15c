# Takes the branches of the templates that the defaults leave out. tests/chart/run renders it.
replicas: 5
image: {repository: registry.example/holdfast, tag: "1", pullSecrets: [registry]}
config:
  databases: 32
  raft-split-size: 10000000000
  raft-stale-reads: true
  client-output-buffer-limit: [normal 0 0 0, pubsub 64mb 16mb 60]
persistence: {storageClass: fast}
auth: {existingSecret: passwords, existingSecretPasswordKey: redis-password}
tls: {enabled: true, existingSecret: certificate, requireClientCertificate: true}
backup:
  url: s3://bucket/new
  endpoint: http://127.0.0.1:9000
  region: eu-west-1
  credentialsSecret: store
  keySecret: backup-key
restore: {url: s3://bucket/old, until: "2030-01-31T12:00:00Z"}
metrics: {podMonitor: true, labels: {release: prometheus}}
preferredZone: eu-west-1a
spread: {machines: preferred, zones: required}
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
serviceAccount: {annotations: {example.com/role: backup}}
podAnnotations: {example.com/owner: storage}
podLabels: {team: storage}
nodeSelector: {disk: ssd}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [storage]}]}]
networkPolicy: {enabled: true, allowExternal: false, extraIngress: [{ports: [{port: 9121}]}]}
nameOverride: queue
global: {imageRegistry: registry.example, imagePullSecrets: [{name: mirror}]}
tolerations: [{key: storage, operator: Exists}]
priorityClassName: storage
extraEnv: [{name: TZ, value: UTC}]
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /scratch}]

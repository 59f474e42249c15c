# For clients. Any member serves any client.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.trafficDistribution }}
  trafficDistribution: {{ quote . }}
  {{- end }}
  selector: {{- include "holdfast.ownPods" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# For Celery's workers, which lose a task if their connections go to different members and one of those fails.
# It is no default, because it keeps a client at a dead machine until Kubernetes notices.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.stickyService" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  sessionAffinity: ClientIP
  # The longest time that Kubernetes allows. A worker may open a further connection long after its first.
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 86400}}
  {{- with .Values.service.trafficDistribution }}
  trafficDistribution: {{ quote . }}
  {{- end }}
  selector: {{- include "holdfast.ownPods" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Gives each pod a name. Pods must find one another before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}-members
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.ownPods" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: raft, port: 16379, targetPort: raft}
    - {name: admin, port: 9121, targetPort: admin}

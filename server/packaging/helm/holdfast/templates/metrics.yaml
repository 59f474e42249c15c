{{- if .Values.metrics.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
    {{- with .Values.metrics.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "holdfast.ownPods" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ .Values.metrics.interval }}
      authorization:
        credentials: {name: {{ include "holdfast.metricsSecret" . }}, key: metrics-token}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "holdfast.name" . }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "holdfast.tlsSecret" . }}, key: ca.crt}
      {{- end }}
      relabelings:
        # The alerts expect this job, whatever the nameOverride.
        - {action: replace, replacement: holdfast, targetLabel: job}
        # A pod keeps its name, but not its address.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- if .Values.metrics.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
    {{- with .Values.metrics.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Values.metrics.rules | trim | nindent 2 }}
{{- end }}

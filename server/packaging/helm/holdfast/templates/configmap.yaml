{{- include "holdfast.validate" . -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "holdfast.name" .) -}}
# Only the pods of charts before 0.4.0 mount this, until an update has replaced them. It stays as they know it.
# Where Helm cannot look that up, the chart adds only directives that all of them can read.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
data:
  {{- if $installed }}
  {{- toYaml $installed.data | nindent 2 }}
  {{- else }}
  holdfast.conf: |
    {{- include "holdfast.config" (dict "Values" .Values "Release" .Release "forOldestImage" true) | nindent 4 }}
  {{- end }}

{{/* At most 52 characters: Kubernetes adds 11 to a StatefulSet's name for a label of its pods. */}}
{{- define "holdfast.name" -}}
{{- $name := ternary .Release.Name (printf "%s-holdfast" .Release.Name) (contains "holdfast" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Ends with the labels, so that a caller can add some. */}}
{{- define "holdfast.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "holdfast.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "holdfast.authSecret" -}}
{{ .Values.auth.existingSecret | default (include "holdfast.name" .) }}
{{- end }}

{{- define "holdfast.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "holdfast.name" .)) }}
{{- end }}

{{/* Empty unless rollout-guard.yaml applies. */}}
{{- define "holdfast.guardsRollouts" -}}
{{ if and (ne (toString .Values.rolloutGuard) "false") (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}yes{{ end }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The names of all pods, separated by spaces. */}}
{{- define "holdfast.hosts" -}}
{{- range $number := until (int .Values.replicas) -}}
{{ if $number }} {{ end }}{{ include "holdfast.name" $ }}-{{ $number }}.{{ include "holdfast.domain" $ }}
{{- end -}}
{{- end }}

{{/* What the server's container shares with the one that restores. Ends with `env`, so that a caller can add to it. */}}
{{- define "holdfast.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: config, mountPath: /etc/holdfast, readOnly: true}
  {{- if .Values.tls.enabled }}
  - {name: tls, mountPath: /etc/holdfast-tls, readOnly: true}
  {{- end }}
  {{- if .Values.backup.keySecret }}
  - {name: backup-key, mountPath: /etc/holdfast-backup, readOnly: true}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  {{- with .Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* Not .Chart.Name, which an alias changes: installed releases must keep their names and volumes. */}}
{{- define "holdfast.app" -}}
{{ .Values.nameOverride | default "holdfast" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* At most 52 characters: Kubernetes adds 11 to a StatefulSet's name for a label of its pods. */}}
{{- define "holdfast.name" -}}
{{- $app := include "holdfast.app" . -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $app) (contains $app .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* Invariant: the same values give the same labels in every release, because a StatefulSet's selector cannot change. */}}
{{- define "holdfast.selector" -}}
app.kubernetes.io/name: {{ include "holdfast.app" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Empty unless another copy of this chart has the same selector. See copies/register.yaml. */}}
{{- define "holdfast.sharesSelector" -}}
{{- with .Release.holdfastCopies -}}
{{- $app := include "holdfast.app" $ -}}
{{- if has $app (omit . (include "holdfast.name" $) | values) -}}
yes
{{- else -}}
{{- /* A copy that is nested less deeply registers only after this answer, and must not make it wrong. */ -}}
{{- $_ := set $.Release "holdfastUnshared" (append ($.Release.holdfastUnshared | default list) $app) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Selects the pods of this copy only. The StatefulSet does not need that, because it knows its pods by name. */}}
{{- define "holdfast.ownPods" -}}
{{ include "holdfast.selector" . }}
{{- if include "holdfast.sharesSelector" . }}
holdfast/cluster: {{ include "holdfast.name" . | quote }}
{{- end }}
{{- end }}

{{/* Ends with the labels, so that a caller can add some. */}}
{{- define "holdfast.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "holdfast.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Empty unless rollout-guard.yaml applies. */}}
{{- define "holdfast.guardsRollouts" -}}
{{ if and (ne (toString .Values.rolloutGuard) "false") (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}yes{{ end }}
{{- end }}

{{/* The Service that sends all connections of a client to one pod. */}}
{{- define "holdfast.stickyService" -}}
{{ include "holdfast.name" . }}-sticky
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

{{/* A repository that names its registry keeps it, so that an upgrade never moves to an image that may not exist. */}}
{{- define "holdfast.repository" -}}
{{- if not (regexMatch "^([^/]*[.:][^/]*|localhost)/" .Values.image.repository) -}}
{{ with (.Values.global).imageRegistry }}{{ trimSuffix "/" . }}/{{ end }}
{{- end -}}
{{ .Values.image.repository }}
{{- end }}

{{/* A YAML list. Parent charts give the global ones as names or as references, and not always in a list. */}}
{{- define "holdfast.pullSecrets" -}}
{{- $global := (.Values.global).imagePullSecrets }}
{{- range concat (kindIs "slice" $global | ternary $global (list $global)) (.Values.image.pullSecrets | default list) }}
{{- $name := . }}
{{- if kindIs "map" . }}{{ $name = .name }}{{ end }}
{{- with $name }}
- name: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The user's affinity, with the term of spread.machines added. */}}
{{- define "holdfast.affinity" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "holdfast.ownPods" . | fromYaml)) -}}
{{- $field := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- if ne .Values.spread.machines "required" -}}
{{- $term = dict "weight" 100 "podAffinityTerm" $term -}}
{{- $field = "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- end -}}
{{- $affinity := .Values.affinity | default dict | deepCopy -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- $_ := set $apart $field (append (get $apart $field | default list) $term) -}}
{{ set $affinity "podAntiAffinity" $apart | toYaml }}
{{- end }}

{{/* What the server's container shares with the one that restores. Ends with `env`, so that a caller can add to it. */}}
{{- define "holdfast.container" -}}
image: "{{ include "holdfast.repository" . }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{- include "holdfast.resources" . | nindent 2 }}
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
  - name: PEER_HOSTS
    value: {{ include "holdfast.hosts" . }}
  {{- with .Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

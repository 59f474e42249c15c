{{/* The directives that reach the backup's store, as a YAML map. */}}
{{- define "holdfast.store" -}}
{{- with .Values.backup.endpoint }}
backup-endpoint: {{ quote . }}
{{- end }}
{{- with .Values.backup.region }}
backup-region: {{ quote . }}
{{- end }}
{{- if .Values.backup.keySecret }}
backup-key-file: /etc/holdfast-backup/key
{{- end }}
{{- end }}

{{/* Any change restarts the pods. So must one of raft-peers, whose length tells the autopilot the cluster's size. */}}
{{- define "holdfast.config" -}}
raft yes
raft-peers {{- range include "holdfast.hosts" . | splitList " " }} {{ . }}:6379{{ end }}
{{- if eq (int .Values.replicas) 1 }}
raft-expect 1
{{- end }}
raft-port 16379
admin-bind * -::*
admin-port 9121
activedefrag yes
active-defrag-cycle-max 90
{{- with .Values.preferredZone }}
raft-preferred-zone {{ quote . }}
{{- end }}
{{- if .Values.tls.enabled }}
port 0
tls-port 6379
tls-cert-file /etc/holdfast-tls/tls.crt
tls-key-file /etc/holdfast-tls/tls.key
tls-ca-cert-file /etc/holdfast-tls/ca.crt
tls-auth-clients {{ ternary "yes" "optional" .Values.tls.requireClientCertificate }}
tls-cluster yes
raft-tls yes
{{- else }}
port 6379
{{- end }}
{{- with .Values.backup.url }}
backup-url {{ quote . }}
{{- range $name, $value := include "holdfast.store" $ | fromYaml }}
{{ $name }} {{ quote $value }}
{{- end }}
{{- end }}
{{- range $name, $value := .Values.config }}
{{- if and (eq $name "maxmemory") (eq (toString $value) "auto") }}
maxmemory {{ include "holdfast.autoMaxmemory" $ }}
{{- else if kindIs "slice" $value }}
{{- range $value }}
{{ $name }} {{ . }}
{{- end }}
{{- else if kindIs "bool" $value }}
{{ $name }} {{ ternary "yes" "no" $value }}
{{- else if kindIs "string" $value }}
{{ $name }} {{ $value | default (quote "") }}
{{- else }}
{{- /* Helm would print a large number with an exponent. */}}
{{ $name }} {{ int64 $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Refuses the combinations that the schema cannot explain. */}}
{{- define "holdfast.validate" -}}
{{- range list "port" "tls-port" "raft" "raft-port" "raft-peers" "raft-announce" "admin-port" "dir" "availability-zone" }}
{{- if hasKey $.Values.config . }}
{{- fail (printf "config.%s cannot be set: the chart derives it from its pods and services" .) }}
{{- end }}
{{- end }}
{{- range list "requirepass" "raft-secret" "raft-secret-alternate" "admin-token" "metrics-token" }}
{{- if hasKey $.Values.config . }}
{{- fail (printf "config.%s would be readable in the pods' annotations: use auth.existingSecret" .) }}
{{- end }}
{{- end }}
{{- if and .Values.restore.url (eq (trimSuffix "/" .Values.restore.url) (trimSuffix "/" .Values.backup.url)) }}
{{- fail "backup.url must differ from restore.url: a restored cluster begins a new backup" }}
{{- end }}
{{- if and .Values.restore.until (not .Values.restore.url) }}
{{- fail "restore.until needs restore.url" }}
{{- end }}
{{- if and (or .Values.tls.existingSecret .Values.tls.requireClientCertificate) (not .Values.tls.enabled) }}
{{- fail "the values under tls have no effect without tls.enabled=true" }}
{{- end }}
{{- end }}

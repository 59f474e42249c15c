{{- /* An upgrade reads these back, and `helm uninstall` keeps them, as it keeps the volumes. */ -}}
{{- $name := include "holdfast.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $data := pick $kept "password" "raft-secret" "admin-token" "metrics-token" }}
{{- with .Values.auth.password }}
{{- /* Nothing here is random, so Helm and Argo CD agree. Without a raft-secret, files/start.sh finds one. */}}
{{- $token := include "holdfast.passwordDigest" (dict "context" $ "purpose" "metrics") }}
{{- $data = merge (dict "password" (b64enc .)) $data (dict "metrics-token" (b64enc $token)) }}
{{- else }}
{{- if and (hasKey $kept "metrics-token") (not (hasKey $kept "raft-secret")) }}
{{- fail (printf "the Secret %s has no raft-secret, and a new one would split the cluster: keep auth.password, or set auth.existingSecret=%s" $name $name) }}
{{- else if or $kept (include "holdfast.canLookUp" .) }}
{{- range list "password" "raft-secret" "admin-token" "metrics-token" }}
{{- $_ := set $data . (get $kept . | default (randAlphaNum 40 | b64enc)) }}
{{- end }}
{{- else }}
{{- include "holdfast.refuseToGenerate" (dict "context" . "advice" "Set auth.existingSecret or auth.password.") }}
{{- end }}
{{- end }}
{{- if $data }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
{{- $metrics := include "holdfast.metricsSecret" . }}
{{- if ne $metrics (include "holdfast.authSecret" .) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $metrics }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  metrics-token: {{ lookup "v1" "Secret" .Release.Namespace $metrics | dig "data" "metrics-token" (randAlphaNum 40 | b64enc) | quote }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "holdfast.tlsSecret" .)).data }}
{{- if not (or $kept (include "holdfast.canLookUp" .)) }}
{{- include "holdfast.refuseToGenerate" (dict "context" . "advice" "Set tls.existingSecret.") }}
{{- else }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "holdfast.tlsSecret" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data:
  {{- with $kept }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- $days := 3650 }}
  {{- $hosts := list "localhost" (printf "*.%s" (include "holdfast.domain" .)) }}
  {{- range list $name (include "holdfast.stickyService" .) }}
  {{- $service := printf "%s.%s" . $.Release.Namespace }}
  {{- $hosts = concat $hosts (list . $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service $.Values.clusterDomain)) }}
  {{- end }}
  {{- $authority := genCA (printf "%s CA" $name) $days }}
  {{- $pair := genSignedCert $name (list "127.0.0.1") $hosts $days $authority }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $pair.Cert }}
  tls.key: {{ b64enc $pair.Key }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* An upgrade reads both back, and `helm uninstall` keeps them, as it keeps the volumes. */ -}}
{{- $name := include "holdfast.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range list "password" "raft-secret" "admin-token" "metrics-token" }}
  {{ . }}: {{ get $kept . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "holdfast.tlsSecret" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (include "holdfast.tlsSecret" .)).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- $days := 3650 }}
  {{- $service := printf "%s.%s" $name .Release.Namespace }}
  {{- $hosts := list "localhost" $name $service (printf "%s.svc" $service)
      (printf "%s.svc.%s" $service .Values.clusterDomain) (printf "*.%s" (include "holdfast.domain" .)) }}
  {{- $authority := genCA (printf "%s CA" $name) $days }}
  {{- $pair := genSignedCert $name (list "127.0.0.1") $hosts $days $authority }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $pair.Cert }}
  tls.key: {{ b64enc $pair.Key }}
  {{- end }}
{{- end }}

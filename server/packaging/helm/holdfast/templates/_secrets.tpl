{{- define "holdfast.authSecret" -}}
{{ .Values.auth.existingSecret | default (include "holdfast.name" .) }}
{{- end }}

{{- define "holdfast.passwordKey" -}}
{{ and .Values.auth.existingSecret .Values.auth.existingSecretPasswordKey | default "password" }}
{{- end }}

{{- define "holdfast.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "holdfast.name" .)) }}
{{- end }}

{{/* Empty unless Helm sees a certificate that does not list the sticky Service. An upgrade never replaces one. */}}
{{- define "holdfast.lacksStickyName" -}}
{{- if .Values.tls.enabled -}}
{{- with lookup "v1" "Secret" .Release.Namespace (include "holdfast.tlsSecret" .) | dig "data" "tls.crt" "" -}}
{{- $certificate := b64dec . | nospace | regexFind "[A-Za-z0-9+/=]{64,}" | b64dec -}}
{{ if not (contains (include "holdfast.stickyService" $) $certificate) }}yes{{ end }}
{{- end -}}
{{- end -}}
{{- end }}

{{/* A PodMonitor needs a metrics-token. If Helm sees that the user's Secret has none, the chart adds a Secret for it. */}}
{{- define "holdfast.metricsSecret" -}}
{{- $name := include "holdfast.authSecret" . -}}
{{- if and .Values.metrics.podMonitor .Values.auth.existingSecret -}}
{{- with (lookup "v1" "Secret" .Release.Namespace $name).data -}}
{{- if not (hasKey . "metrics-token") }}{{ $name = printf "%s-metrics" (include "holdfast.name" $) }}{{ end -}}
{{- end -}}
{{- end -}}
{{ $name }}
{{- end }}

{{/*
Empty where Helm only renders, and so cannot read back what it has generated. An API server answers with a list,
even for a namespace that does not exist yet. Helm needs the right to list Secrets anyway.
*/}}
{{- define "holdfast.canLookUp" -}}
{{ if lookup "v1" "Secret" .Release.Namespace "" }}yes{{ end }}
{{- end }}

{{/* Takes the chart's context, and the advice. A dry run of an upgrade passes without the Secret, which exists already. */}}
{{- define "holdfast.refuseToGenerate" -}}
{{- if not .context.Release.IsUpgrade -}}
{{- fail (printf "Helm is only rendering, as for Argo CD, so it would generate other secrets each time, and the next pod to restart could not rejoin. %s For a dry run, use --dry-run=server." .advice) -}}
{{- end -}}
{{- end }}

{{/* A value that changes with auth.password, for the given purpose. It uses scrypt, so guessing the password from it is slow. */}}
{{- define "holdfast.passwordDigest" -}}
{{ derivePassword 1 "maximum" .context.Values.auth.password (include "holdfast.domain" .context) .purpose | sha256sum }}
{{- end }}

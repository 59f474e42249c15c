{{- /*
Renders nothing. A parent chart can have this one several times, and an alias changes neither its names nor its
selector, because an upgrade must keep both. So each copy registers in .Release, which all charts of a release
share. Helm renders deeper folders first, so all siblings have registered before any of them renders a Service.
*/}}
{{- if contains "/charts/" .Template.BasePath }}
{{- $name := include "holdfast.name" . }}
{{- $copies := .Release.holdfastCopies | default dict }}
{{- if hasKey $copies $name }}
{{- fail (printf "two copies of the Holdfast chart are named %s: give the new one a nameOverride" $name) }}
{{- end }}
{{- $app := include "holdfast.app" . }}
{{- if has $app (.Release.holdfastUnshared | default list) }}
{{- fail (printf "the Services of another copy of the Holdfast chart would reach the pods of %s: give the new one a nameOverride" $name) }}
{{- end }}
{{- $_ := set .Release "holdfastCopies" (set $copies $name $app) }}
{{- end }}

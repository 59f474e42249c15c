{{/* The number that a quantity of Kubernetes stands for, such as 1.5Gi, 1e9 or 500m. */}}
{{- define "holdfast.quantity" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15
    "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{- if not (hasKey $units $unit) }}{{ fail (printf "%v is no quantity of Kubernetes, such as 512Mi" .) }}{{ end -}}
{{ mulf (toString . | trimSuffix $unit) (get $units $unit) }}
{{- end }}

{{/* Kubernetes refuses a pod that requests more than its limit, so a lower limit lowers the request. */}}
{{- define "holdfast.resources" -}}
{{- $resources := .Values.resources | default dict | deepCopy -}}
{{- range $kind, $limit := $resources.limits -}}
{{- $request := get ($resources.requests | default dict) $kind -}}
{{- if and $limit $request -}}
{{- if gt (include "holdfast.quantity" $request | float64) (include "holdfast.quantity" $limit | float64) -}}
{{- $_ := set $resources.requests $kind $limit -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toYaml $resources }}
{{- end }}

{{/*
The highest maxmemory that the container's limit allows, in MiB, or empty without a limit. By docs/operating/memory.md the
process needs a third more than maxmemory, and at least 64 MiB more.
*/}}
{{- define "holdfast.roomMiB" -}}
{{- with ((.Values.resources).limits).memory -}}
{{- $limit := divf (include "holdfast.quantity" .) 0x1p20 -}}
{{ minf (mulf $limit 0.75) (subf $limit 64) | floor | int64 }}
{{- end -}}
{{- end }}

{{/* What `maxmemory: auto` stands for. It is never 0, which would mean no limit. */}}
{{- define "holdfast.autoMaxmemory" -}}
{{- $half := divf (include "holdfast.quantity" (((.Values.resources).limits).memory | default 0)) 0x1p21 | ceil -}}
{{ include "holdfast.roomMiB" . | default 1536 | max 1 $half }}mb
{{- end }}

{{/* The MiB of a size in the server's notation, such as 2gb. */}}
{{- define "holdfast.mebibytes" -}}
{{- $units := dict "" 1 "b" 1 "k" 1e3 "m" 1e6 "g" 1e9 "kb" 0x1p10 "mb" 0x1p20 "gb" 0x1p30 -}}
{{- $unit := regexFind "[a-z]*$" . -}}
{{ divf (mulf (trimSuffix $unit .) (get $units $unit)) 0x1p20 | floor | int64 }}
{{- end }}

{{/* The maxmemory of the installed release, if Helm can look that up. */}}
{{- define "holdfast.installedMaxmemory" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "holdfast.name" .) -}}
{{- $config := dig "spec" "template" "metadata" "annotations" "holdfast/config" "" . -}}
{{ lower $config | regexFind "(?m)^maxmemory .*" | regexFind "[0-9]+[a-z]*" | default "0" }}
{{- end -}}
{{- end }}

{{/* A YAML list of what works, but probably not as the user intends. */}}
{{- define "holdfast.warnings" -}}
{{- $maxmemory := (.Values.config).maxmemory | default 0 | toString | lower | replace "auto" (include "holdfast.autoMaxmemory" .) }}
{{- $mebibytes := include "holdfast.mebibytes" $maxmemory | int64 }}
{{- if eq (toString (.Values.config).maxmemory) "auto" }}
{{- with include "holdfast.installedMaxmemory" . }}
{{- if or (eq . "0") (gt (include "holdfast.mebibytes" . | int64) $mebibytes) }}
- This upgrade lowers maxmemory to {{ $maxmemory }}. With more data than that, writes answer OOM or keys are evicted. Set config.maxmemory={{ . }} to keep the old value, or raise resources.limits.memory.
{{- end }}
{{- end }}
{{- end }}
{{- $room := include "holdfast.roomMiB" . }}
{{- if and $room (or (eq $maxmemory "0") (gt $mebibytes (int64 $room))) }}
- maxmemory {{ $maxmemory }} does not fit resources.limits.memory, which has room for {{ max $room 0 }}mb. A pod that fills up is killed.
{{- end }}
{{- $disk := add (mul 5 $mebibytes) 2048 }}
{{- if gt (mulf $disk 0x1p20) (include "holdfast.quantity" .Values.persistence.size | float64) }}
- maxmemory {{ $maxmemory }} needs a persistence.size of {{ $disk }}Mi. The volumes may fill up before the memory does.
{{- end }}
{{- with (.Values.global).imageRegistry }}
{{- if not (hasPrefix . (include "holdfast.repository" $)) }}
- global.imageRegistry has no effect, because image.repository names a registry of its own.
{{- end }}
{{- end }}
{{- end }}

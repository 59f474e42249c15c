# One pod at a time however many there are, because a group of three replicas can spare only one.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
    {{- if include "holdfast.guardsRollouts" . }}
    holdfast/rollout-guard: {{ include "holdfast.name" . | quote }}
    {{- end }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "holdfast.ownPods" . | nindent 6 }}

{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "holdfast.ownPods" . | nindent 6 }}
  # Egress stays open, for DNS and the backup's store.
  policyTypes: [Ingress]
  ingress:
    # Members use all three ports of one another.
    - from:
        - podSelector:
            matchLabels: {{- include "holdfast.ownPods" . | nindent 14 }}
    - ports: [{port: 6379}, {port: 9121}]
      {{- if eq (toString .Values.networkPolicy.allowExternal) "false" }}
      from:
        - podSelector:
            matchLabels: { {{- include "holdfast.name" . }}-client: "true"}
      {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{- if include "holdfast.guardsRollouts" . }}
{{- $name := include "holdfast.name" . }}
{{- /*
With podManagementPolicy Parallel, the controller replaces a pod whatever the state of those below it, and ignores both
minReadySeconds and the disruption budget. These policies refuse that deletion, and the controller tries again.
The StatefulSet knows for how long pods have been ready; the budget knows which of them are being evicted.

They outlast the release: once they were deleted, an API server of 1.34 no longer gives new ones their parameters.
So a label on those parameters switches the guard on.
*/}}
{{- range $guard := list
    (dict "name" "available" "apiVersion" "apps/v1" "kind" "StatefulSet" "size" "params.spec.replicas"
        "condition" "params.status.?availableReplicas.orValue(0) >= params.spec.replicas")
    (dict "name" "budget" "apiVersion" "policy/v1" "kind" "PodDisruptionBudget" "size" "params.status.expectedPods"
        "condition" "params.status.disruptionsAllowed > 0") }}
{{- $policy := printf "%s.%s.%s" $guard.name $name $.Release.Namespace }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "holdfast.selector" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  paramKind: {apiVersion: {{ $guard.apiVersion }}, kind: {{ $guard.kind }}}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}}
    objectSelector:
      matchLabels: {{- include "holdfast.ownPods" $ | nindent 8 }}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    # A deletion is checked again when it completes.
    - name: pod-is-not-stopping
      expression: "!has(oldObject.metadata.deletionTimestamp)"
    - name: pod-is-ready
      expression: oldObject.status.?conditions.orValue([]).exists(it, it.type == 'Ready' && it.status == 'True')
  validations:
    # A pod beyond the number of replicas may always go.
    - expression: >-
        int(request.name.substring(request.name.lastIndexOf('-') + 1)) >= {{ $guard.size }} ||
        {{ $guard.condition }}
      message: the rollout waits until all pods are available. Delete a pod that is down to update it first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "holdfast.selector" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  policyName: {{ $policy }}
  paramRef:
    selector:
      matchLabels: {holdfast/rollout-guard: {{ quote $name }}}
    parameterNotFoundAction: Allow
  validationActions: [Deny]
{{- end }}
{{- end }}

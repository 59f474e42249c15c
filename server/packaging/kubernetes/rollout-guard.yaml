# Lets an update of holdfast.yaml replace a ready pod only while all pods are available. The controller alone would do so
# while another pod is down. Needs Kubernetes 1.30, and applies to the StatefulSet 'holdfast' of every namespace.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: available.holdfast
  labels:
    app.kubernetes.io/name: holdfast
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: holdfast
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: of-this-set
      expression: oldObject.metadata.?generateName.orValue('') == 'holdfast-'
    # A deletion is checked again when it completes.
    - name: pod-is-not-stopping
      expression: "!has(oldObject.metadata.deletionTimestamp)"
    - name: pod-is-ready
      expression: oldObject.status.?conditions.orValue([]).exists(it, it.type == 'Ready' && it.status == 'True')
  validations:
    # A pod beyond the number of replicas may always go.
    - expression: >-
        int(request.name.substring(request.name.lastIndexOf('-') + 1)) >= params.spec.replicas ||
        params.status.?availableReplicas.orValue(0) >= params.spec.replicas
      message: the rollout waits until all pods are available. Delete a pod that is down to update it first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: budget.holdfast
  labels:
    app.kubernetes.io/name: holdfast
spec:
  paramKind: {apiVersion: policy/v1, kind: PodDisruptionBudget}
  matchConstraints:
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: holdfast
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: of-this-set
      expression: oldObject.metadata.?generateName.orValue('') == 'holdfast-'
    # A deletion is checked again when it completes.
    - name: pod-is-not-stopping
      expression: "!has(oldObject.metadata.deletionTimestamp)"
    - name: pod-is-ready
      expression: oldObject.status.?conditions.orValue([]).exists(it, it.type == 'Ready' && it.status == 'True')
  validations:
    # A pod beyond the number of replicas may always go.
    - expression: >-
        int(request.name.substring(request.name.lastIndexOf('-') + 1)) >= params.status.expectedPods ||
        params.status.disruptionsAllowed > 0
      message: the rollout waits until all pods are available. Delete a pod that is down to update it first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: available.holdfast
  labels:
    app.kubernetes.io/name: holdfast
spec:
  policyName: available.holdfast
  paramRef: {name: holdfast, parameterNotFoundAction: Allow}
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: budget.holdfast
  labels:
    app.kubernetes.io/name: holdfast
spec:
  policyName: budget.holdfast
  paramRef: {name: holdfast, parameterNotFoundAction: Allow}
  validationActions: [Deny]

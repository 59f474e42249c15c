{{- include "holdfast.validate" . -}}
{{- $name := include "holdfast.name" . -}}
{{- $secret := include "holdfast.authSecret" . -}}
{{- $usersPassword := or .Values.auth.existingSecret .Values.auth.password | empty | not -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "holdfast.metadata" . | nindent 2 }}
    {{- if include "holdfast.guardsRollouts" . }}
    holdfast/rollout-guard: {{ include "holdfast.name" . | quote }}
    {{- end }}
  {{- with include "holdfast.warnings" . | fromYamlArray }}
  # Neither Argo CD nor a parent chart shows this chart's notes.
  annotations:
    holdfast/warning: {{ join " " . | quote }}
  {{- end }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  # No pod is ready before the others run, so all must start at once. The rollout guard paces updates.
  podManagementPolicy: Parallel
  # Cluster DNS caches a pod's old address for up to 30 s. The next pod is updated only after that.
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" . | nindent 8 }}
        holdfast/cluster: {{ quote $name }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        # The file is a part of the pod, so that an old pod that restarts during an update keeps its own.
        holdfast/config: |
          {{- include "holdfast.config" . | nindent 10 }}
        {{- if and .Values.auth.password (not .Values.auth.existingSecret) }}
        # A pod reads the password when it starts, so a new one must replace the pods.
        holdfast/password-digest: {{ include "holdfast.passwordDigest" (dict "context" . "purpose" "rollout") | trunc 8 | quote }}
        {{- end }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      # Time to transfer leadership and to let clients go.
      terminationGracePeriodSeconds: 120
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with include "holdfast.pullSecrets" . | fromYamlArray }}
      imagePullSecrets: {{- uniq . | toYaml | nindent 8 }}
      {{- end }}
      {{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}{{ dict $field $value | toYaml | nindent 6 }}{{ end }}
      {{- end }}
      affinity: {{- include "holdfast.affinity" . | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
          labelSelector:
            matchLabels: {{- include "holdfast.ownPods" . | nindent 14 }}
      {{- if .Values.restore.url }}
      initContainers:
        - name: restore
          command: [sh, -c, {{ .Files.Get "files/restore.sh" | quote }}, restore]
          args:
            - --restore
            - {{ quote .Values.restore.url }}
            {{- with .Values.restore.until }}
            - --until
            - {{ quote . }}
            {{- end }}
            - --dir
            - /data
            {{- range $directive, $value := merge (include "holdfast.store" . | fromYaml) (pick .Values.config "databases") }}
            - --{{ $directive }}
            - {{ quote $value }}
            {{- end }}
          {{- include "holdfast.container" . | nindent 10 }}
      {{- end }}
      containers:
        - name: holdfast
          {{- if $usersPassword }}
          command: [sh, -c, {{ .Files.Get "files/start.sh" | quote }}, start]
          {{- end }}
          args:
            - /etc/holdfast/holdfast.conf
            - --raft-announce
            - $(POD_NAME).{{ include "holdfast.domain" . }}
            - --availability-zone
            - $(ZONE)
          {{- include "holdfast.container" . | nindent 10 }}
            # Kubernetes 1.35 and later copy this label from the machine. Without it the zone is empty.
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - name: HOLDFAST_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: {{ include "holdfast.passwordKey" . | quote }}}
            {{- range list "raft-secret" "raft-secret-alternate" "admin-token" "metrics-token" }}
            - name: HOLDFAST_{{ upper . | replace "-" "_" }}
              valueFrom:
                secretKeyRef:
                  name: {{ eq . "metrics-token" | ternary (include "holdfast.metricsSecret" $) $secret | quote }}
                  key: {{ . }}
                  optional: {{ or $usersPassword (eq . "raft-secret-alternate") }}
            {{- end }}
            # For redis-cli in the container.
            - name: REDISCLI_AUTH
              value: $(HOLDFAST_PASSWORD)
          ports:
            - {name: redis, containerPort: 6379}
            - {name: raft, containerPort: 16379}
            - {name: admin, containerPort: 9121}
          # Live while it loads its data or waits for peers; ready with its data and a leader.
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            periodSeconds: 5
            timeoutSeconds: 3
          lifecycle:
            preStop:
              # Lets the service forget this pod first. The server transfers leadership at SIGTERM.
              exec: {command: [sleep, "5"]}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: holdfast.conf
                fieldRef: {fieldPath: "metadata.annotations['holdfast/config']"}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "holdfast.tlsSecret" . }}}
        {{- end }}
        {{- with .Values.backup.keySecret }}
        - name: backup-key
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}

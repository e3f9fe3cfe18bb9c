{{- /* No node runs during a restore, so a volume that is replaced later can never receive the old backup. */}}
{{- if .Values.restore.backup }}
{{- if .Release.IsUpgrade }}
{{- fail "restore.backup works only with `helm install`; to start the restored nodes, upgrade with --set restore.backup=" }}
{{- end }}
{{- $labels := printf "%s\napp.kubernetes.io/component: restore" (include "tidewater.labels" .) }}
{{- range until (int .Values.replicas) }}
{{- $node := printf "%s-%d" (include "tidewater.name" $) . }}
---
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $node }}
  labels: {{- include "tidewater.selector" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "tidewater.claimSpec" $ | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $node }}-restore
  labels: {{- include "tidewater.labels" $ | nindent 4 }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{ toJson ($.Values.jobAnnotations | default dict) }}
    spec:
      {{- include "tidewater.pod" $ | nindent 6 }}
      {{- include "tidewater.spread" (dict "labels" $labels "Values" $.Values "Release" $.Release) | nindent 6 }}
      restartPolicy: Never
      initContainers:
        - name: admin
          {{- include "tidewater.adminContainer" $ | nindent 10 }}
          env: [{name: NODE, value: {{ $node }}}]
          command: [sh, /etc/tidewater/issue.sh]
      containers:
        - name: restore
          {{- include "tidewater.nodeContainer" $ | nindent 10 }}
          args:
            - restore
            - --backup={{ $.Values.restore.backup }}
            - --members={{ int $.Values.replicas }}
            - {{ printf "--restore-id=%v" (required "restore.id is missing" $.Values.restore.id) | quote }}
          env:
            - {name: NODE, value: {{ $node }}}
            {{- include "tidewater.nodeEnv" $ | nindent 12 }}
      volumes:
        {{- include "tidewater.nodeVolumes" $ | nindent 8 }}
        - {name: data, persistentVolumeClaim: {claimName: data-{{ $node }}}}
{{- end }}
{{- end }}

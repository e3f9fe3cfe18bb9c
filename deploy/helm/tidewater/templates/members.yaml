{{- if not .Values.restore.backup }}
{{- $name := include "tidewater.name" . }}
{{- $context := pick . "Values" "Release" "Chart" }}
# Adds new pods. It is not a hook, because Helm runs later hooks once all pods are ready, and only a member is ready.
# It lacks --yes, so it never removes a member.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-members-{{ .Release.Revision }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
spec: {{- include "tidewater.membersJob" (set $context "flags" (ternary (list "--adopt-zones") list .Values.zones)) | nindent 2 }}
{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if and $running .Values.waitBeforeUpgrade }}
---
# A rollout stops its first pod without a look at the other pods' probes, so it must begin with a whole cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-in-sync
  labels: {{- include "tidewater.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- $words := list "status" "--wait=in-sync" (print "--timeout=" .Values.membersTimeout) }}
spec: {{- include "tidewater.commandJob" (set $context "words" $words) | nindent 2 }}
{{- end }}
{{- if gt (int $running) (int .Values.replicas) }}
---
# Moves the data off the surplus pods before Helm deletes them. If it fails, the upgrade stops.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels: {{- include "tidewater.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec: {{- include "tidewater.membersJob" (set $context "flags" (list "--yes")) | nindent 2 }}
{{- end }}
{{- end }}

{{- if not .Values.restore.backup }}
{{- $words := include "tidewater.membersWords" . | fromJsonArray }}
{{- if .Values.zones }}{{ $words = concat $words (list "--adopt-zones" "--wait-for-zones") }}{{ end }}
{{- $job := dict "Values" .Values "Release" .Release "Chart" .Chart "script" "sh /etc/tidewater/issue.sh" "words" $words }}
{{- $spec := include "tidewater.commandJob" $job }}
# Adds new pods. It is not a hook, because Helm runs later hooks once all pods are ready, and only a member is ready.
# It lacks --yes, so it never removes a member.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot change or run again, so each spec and each revision has its own.
  name: {{ include "tidewater.name" . }}-members-{{ print $spec .Release.Revision | sha256sum | trunc 8 }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
spec: {{- $spec | nindent 2 }}
{{- end }}

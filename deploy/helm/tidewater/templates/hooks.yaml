{{- /*
The hooks examine the cluster when they run, not when they are rendered: a rollback runs those of an earlier revision, and
Argo CD renders them without access to the cluster and runs them before its first sync too.
*/}}
{{- define "tidewater.hookScript" -}}
[ -e /etc/tidewater/placement ] || { echo "The cluster is not installed yet."; exit 0; }
installed=$(cat /etc/tidewater/placement)
if [ "$installed" != "{{ include "tidewater.placement" . }}" ]; then
  echo "the cluster was installed with $installed, and these values cannot change" >&2
  exit 1
fi
resolves() { getent hosts "$1." >/dev/null; }
if ! resolves {{ include "tidewater.domain" . }}; then
  resolves kubernetes.default.svc.{{ .Values.clusterDomain }} || { echo "the cluster's DNS does not answer" >&2; exit 1; }
  resolves {{ include "tidewater.domain" . }} || { echo "No pod runs."; exit 0; }
fi
sh /etc/tidewater/issue.sh
{{- end }}

{{- /* A cluster in which no node can start must still accept the upgrade that repairs it, if that deletes no pod. */}}
{{- define "tidewater.shrinkScript" -}}
{{ include "tidewater.hookScript" . }}
has_surplus_pod() {
  for number in $(seq {{ int .Values.replicas }} 63); do
    if resolves "{{ include "tidewater.name" . }}-$number.{{ include "tidewater.domain" . }}"; then return 0; fi
  done
  return 1
}
tidewater layout show >/dev/null || has_surplus_pod || { echo "No pod is surplus."; exit 0; }
{{- end }}

{{- if not .Values.restore.backup }}
{{- $name := include "tidewater.name" . }}
{{- $job := dict "Values" .Values "Release" .Release "Chart" .Chart "isHook" true }}
{{- if .Values.waitBeforeUpgrade }}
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
{{- $_ := set $job "words" (list "status" "--wait=in-sync" (print "--timeout=" .Values.membersTimeout)) }}
spec: {{- include "tidewater.commandJob" (set $job "script" (include "tidewater.hookScript" .)) | nindent 2 }}
{{- end }}
---
# Moves the data off the surplus pods before Helm deletes them. If it fails, the upgrade or rollback stops.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels: {{- include "tidewater.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- $_ := set $job "words" (concat (include "tidewater.membersWords" . | fromJsonArray) (list "--remove-only" "--yes" "--keep-policies")) }}
spec: {{- include "tidewater.commandJob" (set $job "script" (include "tidewater.shrinkScript" .)) | nindent 2 }}
{{- end }}

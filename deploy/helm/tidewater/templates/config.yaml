{{- $name := include "tidewater.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
data:
  placement: {{ include "tidewater.placement" . }}
  node.toml: |
    join = {{ include "tidewater.addresses" . }}
    {{- include "tidewater.settings" . | nindent 4 }}
  issue.sh: |
    # Issues this pod's certificates: those for commands and, if NODE is set, that node's.
    set -eu
    issue() { tidewater tls issue --dir /authority --days {{ int .Values.tls.days }} --force "$@"; }
    issue --out /admin --name client --role admin
    [ -n "${NODE:-}" ] || exit 0
    {{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
    issue --out /tls --name "$NODE" --role node --host "$NODE.{{ include "tidewater.domain" . }}" \
      --host {{ include "tidewater.domain" . }} --host {{ $service }} --host {{ $service }}.{{ .Values.clusterDomain }} \
      --host localhost

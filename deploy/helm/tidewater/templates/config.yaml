{{- $name := include "tidewater.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
data:
  placement: {{ include "tidewater.placement" . }}
  distinct-machines: {{ include "tidewater.distinctMachines" . | quote }}
  cluster-port-offset: {{ include "tidewater.clusterPortOffset" . | quote }}
  node.toml: |
    join = {{ include "tidewater.addresses" . }}
    {{- include "tidewater.settings" . | nindent 4 }}
  issue.sh: |
    # Issues this pod's certificates: those for commands and, if NODE is set, that node's.
    set -eu
    # Takes a directory and the options of `tls issue`. The old files, ca.crt included, are replaced only after a success.
    issue() (
      out=$1
      shift
      new=$(mktemp -d "$out/.new.XXXXXX")
      trap 'rm -rf "$new"' EXIT
      cat /authority/ca.crt >"$new/ca.crt"
      tidewater tls issue --dir /authority --days {{ int .Values.tls.days }} --out "$new" "$@"
      mv -f "$new"/* "$out"
    )
    issue /admin --name client --role admin
    [ -n "${NODE:-}" ] || exit 0
    {{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
    issue /tls --name "$NODE" --role node --host "$NODE.{{ include "tidewater.domain" . }}" \
      --host {{ include "tidewater.domain" . }} --host {{ $service }} --host {{ $service }}.{{ .Values.clusterDomain }} \
      --host localhost
  renew.sh: |
    # Issues the certificates at the start, periodically, and when the authority or their validity changes. A failure does not
    # end this script, because that would take a working node out of the Service.
    trap 'exit 0' TERM
    issued=
    while true; do
      hours=$(cat /etc/tidewater/renewal-hours)
      wanted="$(($(date +%s) / 3600 / ${hours:-24})) $(cat /authority/ca.crt /etc/tidewater/issue.sh | cksum)"
      if [ "$wanted" != "$issued" ] && sh /etc/tidewater/issue.sh; then
        issued=$wanted
        touch /admin/issued
      fi
      sleep 10 &
      wait
    done
  renewal-hours: {{ min 24 (mul 4 (int .Values.tls.days)) | quote }}

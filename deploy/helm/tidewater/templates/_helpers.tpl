{{/* The name of the StatefulSet, and the start of all other names. */}}
{{- define "tidewater.name" -}}
{{- $name := ternary .Release.Name (printf "%s-tidewater" .Release.Name) (contains "tidewater" .Release.Name) -}}
{{- if gt (len $name) 45 }}{{ fail (printf "the name %s has more than 45 characters: shorten the release's name" $name) }}{{ end -}}
{{- $name -}}
{{- end -}}

{{- define "tidewater.labels" -}}
app.kubernetes.io/name: tidewater
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels of the nodes' pods. The pods of Jobs lack the last one. */}}
{{- define "tidewater.selector" -}}
{{ include "tidewater.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* The domain below which each pod has its name. */}}
{{- define "tidewater.domain" -}}
{{ include "tidewater.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The QUIC addresses of all nodes, as a JSON array. */}}
{{- define "tidewater.addresses" -}}
{{- $addresses := list -}}
{{- range until (int .Values.replicas) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:9001" (include "tidewater.name" $) . (include "tidewater.domain" $)) -}}
{{- end -}}
{{- toJson $addresses -}}
{{- end -}}

{{- define "tidewater.passwordSecret" -}}
{{ .Values.passwordSecret | default (printf "%s-password" (include "tidewater.name" .)) }}
{{- end -}}

{{- define "tidewater.authoritySecret" -}}
{{ .Values.tls.authoritySecret | default (printf "%s-authority" (include "tidewater.name" .)) }}
{{- end -}}

{{/* A third of the memory limit. The rest is for buffers and the page cache. */}}
{{- define "tidewater.memory" -}}
{{- $limit := toString (dig "limits" "memory" "" .Values.resources) -}}
{{- if not (regexMatch "^[0-9]+[MG]i$" $limit) }}{{ fail "resources.limits.memory must be a whole number of Mi or Gi" }}{{ end -}}
{{- div (mul (regexFind "[0-9]+" $limit | atoi) (ternary 1024 1 (hasSuffix "Gi" $limit))) 3 }}MiB
{{- end -}}

{{/* The number that a Kubernetes quantity such as 250m or 1.5Gi stands for. */}}
{{- define "tidewater.quantity" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x400 "Mi" 0x100000 "Gi" 0x40000000 "Ti" 0x10000000000 -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{- if not (hasKey $units $unit) }}{{ fail (printf "the quantity %v has an unknown unit" .) }}{{ end -}}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) -}}
{{- end -}}

{{/* The CPU limit, or else the request but at least 2. A node cannot see its request, and would size itself for the machine. */}}
{{- define "tidewater.threads" -}}
{{- $limit := include "tidewater.quantity" (dig "limits" "cpu" 0 .Values.resources | default 0) | ceil | int -}}
{{- $request := include "tidewater.quantity" (dig "requests" "cpu" 0 .Values.resources | default 0) | ceil | int -}}
{{- $limit | default (max 2 $request) -}}
{{- end -}}

{{/* The first layout. It does not depend on `replicas`, so it stays the same for the cluster's whole life. */}}
{{- define "tidewater.layout" -}}
[layout]
replicas = {{ int .Values.copies }}
partitions = {{ int .Values.partitions }}
members = [
{{- range until (int .Values.copies) }}
{{- $name := printf "%s-%d" (include "tidewater.name" $) . }}
{{- $host := printf "%s.%s" $name (include "tidewater.domain" $) }}
    { name = "{{ $name }}", quic = "{{ $host }}:9001", resp = "{{ $host }}:7001", http = "{{ $host }}:8001" },
{{- end }}
]
{{- end -}}

{{/* Copies nested values into a dictionary under dotted names. Takes the dictionary, a prefix and the values. */}}
{{- define "tidewater.flatten" -}}
{{- range $name, $value := last . -}}
{{- if kindIs "map" $value -}}
{{- include "tidewater.flatten" (list (first $) (print (index $ 1) $name ".") $value) -}}
{{- else -}}
{{- $_ := set (first $) (print (index $ 1) $name) $value -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The setting resp.cluster_port_offset. An installed cluster keeps its value, because its clients may not reach a new port. */}}
{{- define "tidewater.clusterPortOffset" -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "tidewater.name" .) -}}
{{- $given := dict -}}
{{- include "tidewater.flatten" (list $given "" .Values.settings) -}}
{{- $kept := dig "data" "cluster-port-offset" (ternary 10000 0 (empty $installed)) $installed -}}
{{- dig "resp.cluster_port_offset" $kept $given | int -}}
{{- end -}}

{{/* node.toml without `join`. A change of this text restarts the pods. */}}
{{- define "tidewater.settings" -}}
{{- $settings := dict
  "cluster" (include "tidewater.name" .)
  "data" "/var/lib/tidewater/data"
  "memory" (include "tidewater.memory" .)
  "threads" (include "tidewater.threads" . | int)
  "shutdown_delay" (printf "%ds" (int .Values.shutdownDelay))
  "tls.authority" "/tls/ca.crt"
  "resp.tls" true
  "resp.passwords_file" "/password/password" -}}
{{- with .Values.backup -}}
{{- if and .claim .bucket }}{{ fail "set only one of backup.claim and backup.bucket" }}{{ end -}}
{{- if and .recipients (not .keySecret) }}{{ fail "backup.recipients needs backup.keySecret" }}{{ end -}}
{{- if .keySecret }}{{ $_ := set $settings "backup.key_file" "/backup-key/backup.key" }}{{ end -}}
{{- with .recipients }}{{ $_ := set $settings "backup.recipients" . }}{{ end -}}
{{- if or .claim .bucket -}}
{{- $target := .bucket | default (printf "/backups/%s" (include "tidewater.name" $)) -}}
{{- $settings = merge $settings (dict "backup.target" $target "backup.interval" .interval "backup.keep" .keep) -}}
{{- end -}}
{{- end -}}
{{- with include "tidewater.clusterPortOffset" . | int }}{{ $_ := set $settings "resp.cluster_port_offset" . }}{{ end -}}
{{- include "tidewater.flatten" (list $settings "" .Values.settings) -}}
{{- range $name, $value := $settings -}}
{{ $name }} = {{ toJson $value }}
{{ end }}
{{ include "tidewater.layout" . }}
{{- end -}}

{{/* The fields that all pods share. */}}
{{- define "tidewater.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- /* --reuse-values leaves out the values that the previous chart lacked. */}}
  {{- with ternary .Values.userId 10001 (hasKey .Values "userId") }}
  runAsUser: {{ int . }}
  runAsGroup: {{ int . }}
  fsGroup: {{ int . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end -}}

{{/* The fields that all containers share. */}}
{{- define "tidewater.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* A container that holds the authority's key and an admin certificate. A node's own container sees neither. */}}
{{- define "tidewater.adminContainer" -}}
{{ include "tidewater.container" . }}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 256Mi}
volumeMounts:
  - {name: config, mountPath: /etc/tidewater}
  - {name: authority, mountPath: /authority}
  - {name: tls, mountPath: /tls}
  - {name: admin, mountPath: /admin}
{{- end -}}

{{- define "tidewater.adminEnv" -}}
- {name: TIDEWATER_TLS, value: /admin}
- name: TIDEWATER_CONNECT
  value: "{{ include "tidewater.name" . }}-0.{{ include "tidewater.domain" . }}:9001,{{ include "tidewater.domain" . }}:9001"
{{- end -}}

{{/* A hook can run before the ConfigMap and the Secret exist. */}}
{{- define "tidewater.adminVolumes" -}}
{{- $optional := ternary ", optional: true" "" (hasKey . "isHook") -}}
- {name: config, configMap: {name: {{ include "tidewater.name" . }}{{ $optional }}}}
- {name: authority, secret: {secretName: {{ include "tidewater.authoritySecret" . }}, defaultMode: 288{{ $optional }}}}
- {name: tls, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- {name: admin, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- end -}}

{{/* A container that reads node.toml. Its variable NODE must hold the node's name. */}}
{{- define "tidewater.nodeContainer" -}}
{{ include "tidewater.container" . }}
resources: {{ toJson .Values.resources }}
{{- with .Values.backup.bucketSecret }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
volumeMounts:
  - {name: config, mountPath: /etc/tidewater}
  - {name: tls, mountPath: /tls, readOnly: true}
  - {name: password, mountPath: /password}
  - {name: data, mountPath: /var/lib/tidewater}
  {{- if .Values.backup.keySecret }}
  - {name: backup-key, mountPath: /backup-key}
  {{- end }}
  {{- if .Values.backup.claim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- end -}}

{{- define "tidewater.nodeEnv" -}}
- {name: TIDEWATER_NAME, value: $(NODE)}
- {name: TIDEWATER_TLS__CERTIFICATE, value: /tls/$(NODE).crt}
- {name: TIDEWATER_TLS__KEY, value: /tls/$(NODE).key}
- {name: TIDEWATER_MEMBER__QUIC, value: "$(NODE).{{ include "tidewater.domain" . }}:9001"}
- {name: TIDEWATER_MEMBER__RESP, value: "$(NODE).{{ include "tidewater.domain" . }}:7001"}
- {name: TIDEWATER_MEMBER__HTTP, value: "$(NODE).{{ include "tidewater.domain" . }}:8001"}
{{- end -}}

{{- define "tidewater.nodeVolumes" -}}
{{ include "tidewater.adminVolumes" . }}
- {name: password, secret: {secretName: {{ include "tidewater.passwordSecret" . }}, defaultMode: 288}}
{{- with .Values.backup.keySecret }}
- {name: backup-key, secret: {secretName: {{ quote . }}, defaultMode: 288}}
{{- end }}
{{- with .Values.backup.claim }}
- {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
{{- end }}
{{- end -}}

{{- define "tidewater.claimSpec" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ quote .Values.storage.size }}}}
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end -}}

{{/* "true" or "false". The pods of a cluster from a chart without this value may share machines, and could not restart under the rule. */}}
{{- define "tidewater.distinctMachines" -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "tidewater.name" .) -}}
{{- $given := toString .Values.distinctMachines -}}
{{- if has $given (list "true" "false") }}{{ $given }}
{{- else if .Values.distinctMachines }}{{ fail "distinctMachines must be true, false or empty" }}
{{- else }}{{ dig "data" "distinct-machines" (empty $installed) $installed }}
{{- end -}}
{{- end -}}

{{/* Spreads the pods that have the labels `labels` over machines and zones. */}}
{{- define "tidewater.spread" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- if eq (include "tidewater.distinctMachines" .) "true" -}}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml .labels)) -}}
{{- $_ := set $affinity "podAntiAffinity" (set $apart $required (append (get $apart $required | default list) $term)) -}}
{{- end -}}
affinity: {{ toJson $affinity }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {{ fromYaml .labels | toJson }}}
  {{- if .Values.zones }}
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {{ fromYaml .labels | toJson }}}
  {{- end }}
{{- end -}}

{{/* The arguments of `layout members` for the first `replicas` pods, as a JSON array. */}}
{{- define "tidewater.membersWords" -}}
{{- $addresses := include "tidewater.addresses" . | fromJsonArray -}}
{{- concat (list "layout" "members") $addresses (list (print "--wait-timeout=" .Values.membersTimeout)) | toJson -}}
{{- end -}}

{{- define "tidewater.placement" -}}
copies={{ int .Values.copies }} partitions={{ int .Values.partitions }}
{{- end -}}

{{/* The spec of a Job that runs the shell text `script`, and then `tidewater` with the arguments `words`. */}}
{{- define "tidewater.commandJob" -}}
backoffLimit: 2
template:
  metadata:
    labels: {{- include "tidewater.labels" . | nindent 6 }}
    annotations: {{ toJson (.Values.jobAnnotations | default dict) }}
  spec:
    {{- include "tidewater.pod" . | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: command
        {{- include "tidewater.adminContainer" . | nindent 8 }}
        env: {{- include "tidewater.adminEnv" . | nindent 10 }}
        command:
          - sh
          - -euc
          - |
            {{- .script | nindent 12 }}
            exec tidewater "$@"
          - sh
        args: {{ toJson .words }}
    volumes: {{- include "tidewater.adminVolumes" . | nindent 6 }}
{{- end -}}

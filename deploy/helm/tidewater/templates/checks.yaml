{{- /* Refuses invalid values, and changes that the installed cluster cannot follow. */}}
{{- $name := include "tidewater.name" . }}
{{- if or (lt (int .Values.replicas) (int .Values.copies)) (gt (int .Values.replicas) 64) }}
{{- fail "replicas must be at least `copies` and at most 64" }}
{{- end }}
{{- if lt (int .Values.tls.days) 1 }}{{ fail "tls.days must be at least 1" }}{{ end }}
{{- if not (has (.Values.ipFamily | default "") (list "" "IPv4" "IPv6")) }}{{ fail "ipFamily must be IPv4, IPv6 or empty" }}{{ end }}

{{- $placement := include "tidewater.placement" . }}
{{- $installed := dig "data" "placement" $placement (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- if ne $installed $placement }}
{{- fail (printf "the cluster was installed with %s, and these values cannot change" $installed) }}
{{- end }}

{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
{{- $claim := (first .volumeClaimTemplates).spec }}
{{- $size := $claim.resources.requests.storage }}
{{- $class := $claim.storageClassName | default "" }}
{{- $isResized := ne (include "tidewater.quantity" $size | ceil) (include "tidewater.quantity" $.Values.storage.size | ceil) }}
{{- if or $isResized (ne $class ($.Values.storage.className | default "")) }}
{{- $advice := "see \"A full volume\" in docs/kubernetes.md" }}
{{- fail (printf "the StatefulSet has storage.size=%s and storage.className=%q, which Kubernetes cannot change; %s" $size $class $advice) }}
{{- end }}

{{- /* The rollout would wait for the new pods to join, and they would wait for the zones of the old ones. */}}
{{- $hasZones := contains "topology.kubernetes.io/zone" (toJson .template.spec.containers) }}
{{- if and $.Values.zones (not $hasZones) (gt (int $.Values.replicas) (int .replicas)) }}
{{- fail "set zones=true and raise replicas in separate upgrades" }}
{{- end }}
{{- end }}

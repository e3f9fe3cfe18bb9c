{{- if .Values.monitoring.enabled }}
{{- $name := include "tidewater.name" . }}
{{- $labels := merge (include "tidewater.labels" . | fromYaml) .Values.monitoring.labels }}
{{- $job := printf "tidewater/%s/%s" .Release.Namespace .Release.Name }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "tidewater.selector" . | nindent 6 }}
  endpoints:
    - port: http
      interval: 15s
      # The alert rules expect one job per cluster, whose name starts with "tidewater".
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "alerts.yml" | required "alerts.yml is missing from the chart" | fromYaml | toYaml | nindent 2 }}
{{- end }}

# Gives each pod its name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidewater.name" . }}-nodes
  labels: {{- include "tidewater.selector" . | nindent 4 }}
spec:
  {{- with .Values.ipFamily }}
  ipFamilies: [{{ . }}]
  {{- end }}
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tidewater.selector" . | nindent 4 }}
  ports:
    - {name: resp, port: 7001}
    {{- with include "tidewater.clusterPortOffset" . | int }}
    - {name: resp-cluster, port: {{ add 7001 . }}}
    {{- end }}
    - {name: http, port: 8001}
    - {name: quic, port: 9001, protocol: UDP}
---
# The address for Redis clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidewater.name" . }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
  annotations: {{ toJson (.Values.serviceAnnotations | default dict) }}
spec:
  {{- with .Values.ipFamily }}
  ipFamilies: [{{ . }}]
  {{- end }}
  selector: {{- include "tidewater.selector" . | nindent 4 }}
  ports:
    - {name: resp, port: 7001}
    {{- with include "tidewater.clusterPortOffset" . | int }}
    - {name: resp-cluster, port: {{ add 7001 . }}}
    {{- end }}

{{- if not .Values.restore.backup }}
{{- $name := include "tidewater.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.replicas }}
  # A node is ready only once it has met the others, so all must start together. Updates still take one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "tidewater.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tidewater.selector" . | nindent 8 }}
      annotations:
        checksum/settings: {{ include "tidewater.settings" . | sha256sum }}
        kubectl.kubernetes.io/default-container: node
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "tidewater.pod" . | nindent 6 }}
      {{- include "tidewater.spread" (dict "labels" (include "tidewater.selector" .) "Values" .Values "Release" .Release) | nindent 6 }}
      terminationGracePeriodSeconds: {{ add (int .Values.shutdownDelay) 60 }}
      initContainers:
        # A sidecar that renews the pod's certificates, and in which operators run commands.
        - name: admin
          {{- include "tidewater.adminContainer" . | nindent 10 }}
          restartPolicy: Always
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- include "tidewater.adminEnv" . | nindent 12 }}
          command: [sh, /etc/tidewater/renew.sh]
          startupProbe:
            exec: {command: [test, -e, /admin/issued]}
            {{- with ternary .Values.dnsCacheSeconds 30 (hasKey .Values "dnsCacheSeconds") | int }}
            # The slot map offers a node by its name, so the node starts only when no cache has the previous pod's address.
            # Kubernetes gets five seconds to publish the new one.
            initialDelaySeconds: {{ add . 5 }}
            {{- end }}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 60
      containers:
        - name: node
          {{- include "tidewater.nodeContainer" . | nindent 10 }}
          command:
            - sh
            - -euc
            - |
              case $POD_IPS in *:*)
                export TIDEWATER_RESP__LISTEN='[::]:7001' TIDEWATER_HTTP__LISTEN='[::]:8001' TIDEWATER_QUIC__LISTEN='[::]:9001'
              esac
              {{- if .Values.zones }}
              [ -n "$ZONE" ] || echo "this pod lacks the label topology.kubernetes.io/zone, so its node has no zone" >&2
              # A label may have dots, but the setting may not.
              TIDEWATER_MEMBER__ZONE=$(echo "${ZONE:-default}" | tr . _)
              export TIDEWATER_MEMBER__ZONE
              {{- end }}
              exec tidewater node
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- include "tidewater.nodeEnv" . | nindent 12 }}
            - {name: POD_IPS, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}
            {{- if .Values.zones }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
          ports:
            - {name: resp, containerPort: 7001}
            {{- with include "tidewater.clusterPortOffset" . | int }}
            - {name: resp-cluster, containerPort: {{ add 7001 . }}}
            {{- end }}
            - {name: http, containerPort: 8001}
            - {name: quic, containerPort: 9001, protocol: UDP}
          startupProbe: {httpGet: {path: /live, port: http}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 900}
          livenessProbe: {httpGet: {path: /live, port: http}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # The Service follows this probe as rollouts do, so it must not wait for a dead member.
          readinessProbe: {httpGet: {path: "/caught-up?members=up", port: http}, periodSeconds: 2, timeoutSeconds: 5}
      volumes: {{- include "tidewater.nodeVolumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "tidewater.claimSpec" . | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tidewater.selector" . | nindent 6 }}
{{- end }}

{{- /* The Secrets are generated once, and outlive the release as the volumes do. */}}
{{- if not .Values.passwordSecret }}
{{- $name := include "tidewater.passwordSecret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) (lookup "v1" "Secret" .Release.Namespace $name) | quote }}
{{- end }}
{{- $name := include "tidewater.authoritySecret" . }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $certificate := get $installed "ca.crt" | b64dec }}
{{- if not .Values.tls.authoritySecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "tidewater.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
{{- with $installed }}
data: {{ toJson . }}
{{- else }}
{{- $authority := genCAWithKey (include "tidewater.name" .) 3650 (genPrivateKey "ecdsa") }}
{{- $certificate = $authority.Cert }}
{{- /* Helm writes a P-256 key in the SEC1 form. This fixed header turns it into PKCS #8, which `tls issue` reads. */}}
{{- $header := b64dec "MIGTAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBHk=" }}
{{- $key := regexReplaceAll "-----[A-Z ]+-----|\\s" $authority.Key "" | b64dec | print $header | b64enc }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  ca.key: {{ printf "-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n" (wrapWith 64 "\n" $key) | b64enc }}
{{- end }}
{{- end }}
{{- /* An operator's ca.crt may be a combined file that holds the key too. */}}
{{- with regexReplaceAll "(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*-----|$)" $certificate "" }}
---
# Clients mount this copy, because the Secret also holds the authority's key.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tidewater.name" $ }}-ca
  labels: {{- include "tidewater.labels" $ | nindent 4 }}
data:
  ca.crt: {{ quote . }}
{{- end }}

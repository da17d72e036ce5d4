apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mortarmq.name" . }}
  labels: {{- include "mortarmq.labels" . | nindent 4 }}
data:
  mortarmq.toml: |
    listen_client = "0.0.0.0:7188"
    listen_admin = "0.0.0.0:7190"
    listen_http = "0.0.0.0:7191"
    data_dir = "/var/lib/mortarmq"
    {{- if .Values.tls.existingSecret }}
    tls_cert = "/etc/mortarmq/tls/tls.crt"
    tls_key = "/etc/mortarmq/tls/tls.key"
    {{- end }}
    {{- if gt (int .Values.replicas) 1 }}
    listen_peer = "0.0.0.0:7189"
    {{- if .Values.peerTls.existingSecret }}
    peer_tls_cert = "/etc/mortarmq/peer-tls/tls.crt"
    peer_tls_key = "/etc/mortarmq/peer-tls/tls.key"
    peer_tls_ca = "/etc/mortarmq/peer-tls/ca.crt"
    {{- end }}
    {{- /* No http addresses: nodes with different lists reject each other, which would stall a rolling upgrade. */}}
    peers = [
      {{- range $id := until (int .Values.replicas) }}
      {{- $host := include "mortarmq.host" (dict "root" $ "id" $id) }}
      { id = {{ $id }}, peer = "{{ $host }}:7189", client = "{{ $host }}:7188" },
      {{- end }}
    ]
    {{- end }}
    {{- range $key, $value := .Values.config }}
    {{ $key }} = {{ if kindIs "float64" $value }}{{ int64 $value }}{{ else }}{{ toJson $value }}{{ end }}
    {{- end }}

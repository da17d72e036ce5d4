{{- /* The keys that the chart sets, one per line. Besides the usual context, it takes `joins` and the number of `nodes` to list. */}}
{{- define "mortarmq.chartConfig" }}
    listen_client = "0.0.0.0:7188"
    listen_admin = "0.0.0.0:7190"
    listen_http = "0.0.0.0:7191"
    {{- with include "mortarmq.sqsPort" . }}
    listen_sqs = "0.0.0.0:{{ . }}"
    {{- end }}
    {{- with include "mortarmq.amqpPort" . }}
    listen_amqp = "0.0.0.0:{{ . }}"
    {{- end }}
    {{- with include "mortarmq.managementPort" . }}
    listen_management = "0.0.0.0:{{ . }}"
    {{- end }}
    data_dir = "/var/lib/mortarmq"
    {{- if .Values.tls.existingSecret }}
    tls_cert = "/etc/mortarmq/tls/tls.crt"
    tls_key = "/etc/mortarmq/tls/tls.key"
    {{- end }}
    {{- if gt (int .Values.replicas) 1 }}
    listen_peer = "0.0.0.0:7189"
    {{- if .joins }}
    join = true
    {{- end }}
    {{- if .Values.peerTls.existingSecret }}
    peer_tls_cert = "/etc/mortarmq/peer-tls/tls.crt"
    peer_tls_key = "/etc/mortarmq/peer-tls/tls.key"
    peer_tls_ca = "/etc/mortarmq/peer-tls/ca.crt"
    {{- end }}
    {{- /* No http addresses: nodes with different lists reject each other, which would stall a rolling upgrade. */}}
    {{- $peers := list }}
    {{- range $id := until (int .nodes) }}
    {{- $host := include "mortarmq.host" (dict "root" $ "id" $id) }}
    {{- $peers = append $peers (dict "id" $id "peer" (print $host ":7189") "client" (print $host ":7188")) }}
    {{- end }}
    peers = {{ include "mortarmq.toml" $peers }}
    {{- end }}
{{- end }}

{{- $config := dict }}
{{- range $key, $value := .Values.config }}
{{- if has $key (list "node_id" "data_dir") }}
{{- fail (printf "remove config.%s: each pod gets its own id and volume" $key) }}
{{- else if and (hasPrefix "listen_" $key) (eq (toJson $value) "false") }}
{{- /* YAML reads a bare off as false. */}}
{{- $_ := set $config $key "off" }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $config $key $value }}
{{- end }}
{{- end }}

{{- $founders := include "mortarmq.founders" . }}
{{- $files := dict "mortarmq.toml" (dict "joins" .Values.join "nodes" ($founders | default .Values.replicas)) }}
{{- if $founders }}
{{- $_ := set $files "joining.toml" (dict "joins" true "nodes" .Values.replicas) }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mortarmq.name" . }}
  labels: {{- include "mortarmq.labels" . | nindent 4 }}
data:
  {{- range $file, $role := $files }}
  {{- $context := dict "Values" $.Values "Chart" $.Chart "Release" $.Release "joins" $role.joins "nodes" $role.nodes }}
  {{ $file }}: |
    {{- /* TOML rejects a repeated key, so a key of config replaces the chart's line. */}}
    {{- range $line := include "mortarmq.chartConfig" $context | trim | splitList "\n" }}
    {{- if not (hasKey $config (trim $line | splitList " " | first)) }}
    {{ trim $line }}
    {{- end }}
    {{- end }}
    {{- range $key, $value := $config }}
    {{ $key }} = {{ include "mortarmq.toml" $value }}
    {{- end }}
  {{- end }}

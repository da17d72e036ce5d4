{{- define "mortarmq.name" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 50 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- define "mortarmq.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "mortarmq.labels" -}}
{{ include "mortarmq.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end }}

{{/* A node's host name, as used in peers and in its certificate. */}}
{{- define "mortarmq.host" -}}
{{- $name := include "mortarmq.name" .root -}}
{{ $name }}-{{ .id }}.{{ $name }}-peers.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end }}

{{- define "mortarmq.scheme" -}}
{{ if .Values.tls.existingSecret }}HTTPS{{ else }}HTTP{{ end }}
{{- end }}

{{/* The port of an optional listener, or nothing if it is off. As for every key, config overrides the chart. */}}
{{- define "mortarmq.optionalPort" -}}
{{- if not (kindIs "invalid" .address) -}}
  {{- toString .address | regexFind "[0-9]+$" -}}
{{- else if .enabled -}}
  {{- .port -}}
{{- end -}}
{{- end }}

{{- define "mortarmq.sqsPort" -}}
{{- include "mortarmq.optionalPort" (dict "address" (.Values.config).listen_sqs "enabled" (.Values.sqs).enabled "port" 9324) -}}
{{- end }}

{{/* An amqps:// URL implies port 5671. */}}
{{- define "mortarmq.amqpPort" -}}
{{- $port := empty .Values.tls.existingSecret | ternary 5672 5671 -}}
{{- include "mortarmq.optionalPort" (dict "address" (.Values.config).listen_amqp "enabled" (.Values.amqp).enabled "port" $port) -}}
{{- end }}

{{- define "mortarmq.managementPort" -}}
{{- $port := empty .Values.tls.existingSecret | ternary 15672 15671 -}}
{{- include "mortarmq.optionalPort" (dict "address" (.Values.config).listen_management "enabled" (.Values.management).enabled "port" $port) -}}
{{- end }}

{{/* The image has no sleep command, and the sleep action of a hook needs Kubernetes 1.30. */}}
{{- define "mortarmq.preStopSeconds" -}}
{{- $canSleep := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- if kindIs "invalid" .Values.preStopSeconds -}}
  {{- ternary 5 0 $canSleep | min (div .Values.terminationGracePeriodSeconds 2) -}}
{{- else if and (int .Values.preStopSeconds) (not $canSleep) -}}
  {{- fail "preStopSeconds needs Kubernetes 1.30 or later" -}}
{{- else -}}
  {{- int .Values.preStopSeconds -}}
{{- end -}}
{{- end }}

{{/* The number of pods that found the cluster, or nothing if all pods have the same configuration. */}}
{{- define "mortarmq.founders" -}}
{{- if not (kindIs "invalid" .Values.voters) -}}
  {{- $voters := int .Values.voters -}}
  {{- $replicas := int .Values.replicas -}}
  {{- if or (not (has $voters (list 3 5 7 9))) (and $replicas (gt $voters $replicas)) -}}
    {{- fail (printf "voters is %v, but must be 3, 5, 7 or 9, and at most replicas" .Values.voters) -}}
  {{- else if or (.Values.config).peers (hasKey (.Values.config | default dict) "join") -}}
    {{- fail "voters cannot be combined with config.peers or config.join" -}}
  {{- else if and (lt $voters $replicas) (not .Values.join) -}}
    {{- $voters -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Rejects an unsafe change of replicas. `lookup` finds nothing under `helm template`, so this guards only installs and upgrades.
Scaling to or from 0 stops or starts the same nodes, and is not checked.
*/}}
{{- define "mortarmq.checkScaling" -}}
{{- $name := include "mortarmq.name" . -}}
{{- $new := int .Values.replicas -}}
{{- $old := 0 -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}{{ $old = int .spec.replicas }}{{ end -}}
{{- if and $old $new (ne $old $new) -}}
  {{- if not .Values.join -}}
    {{- fail (printf "changing replicas from %d to %d requires join=true; see Scaling in docs/operating/deploying.md" $old $new) -}}
  {{- end -}}
  {{- /* A node that was removed or never added is unready, so a ready pod is still a member. */ -}}
  {{- range $id := untilStep $new $old 1 -}}
    {{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id) -}}
      {{- range dig "status" "conditions" list . -}}
        {{- if and (eq .type "Ready") (eq .status "True") -}}
          {{- fail (printf "node %d is still in the cluster: run mortarmq members remove, and lower replicas once its pod is unready" $id) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
A value as one line of TOML. Scalars are written as JSON, which TOML reads the same way. Helm's toToml is no use here: Helm holds
numbers as floats, and toToml would write 4096 as 4096.0. TOML has no null, so a null field is left out.
*/}}
{{- define "mortarmq.toml" -}}
{{- $items := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . -}}
    {{- if not (kindIs "invalid" $value) -}}
      {{- $items = append $items (printf "%s = %s" (toJson $key) (include "mortarmq.toml" $value)) -}}
    {{- end -}}
  {{- end -}}
  {{- printf "{ %s }" (join ", " $items) -}}
{{- else if kindIs "slice" . -}}
  {{- range . }}{{ $items = append $items (include "mortarmq.toml" .) }}{{ end -}}
  {{- printf "[%s]" (join ", " $items) -}}
{{- else -}}
  {{- toJson . -}}
{{- end -}}
{{- end }}

{{/* The relays have another name than the nodes, so that no Service or disruption budget of the nodes selects them. */}}
{{- define "mortarmq.outboxSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-outbox
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "mortarmq.name" . }}
  labels:
    {{- include "mortarmq.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "mortarmq.selector" . | nindent 6 }}
      app.kubernetes.io/component: clients
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      scheme: {{ include "mortarmq.scheme" . | lower }}
      # The alert MortarMQDown selects this job. The default is the name of the Service, which depends on the release.
      relabelings:
        - { action: replace, targetLabel: job, replacement: mortarmq }
      {{- if .Values.tls.existingSecret }}
      tlsConfig:
        ca:
          secret:
            name: {{ .Values.tls.existingSecret | quote }}
            key: ca.crt
        serverName: {{ include "mortarmq.name" . }}.{{ .Release.Namespace }}.svc
      {{- end }}
      authorization:
        credentials:
          name: {{ required "serviceMonitor.tokenSecret.name is required, because /metrics needs a token" .Values.serviceMonitor.tokenSecret.name | quote }}
          key: {{ .Values.serviceMonitor.tokenSecret.key | quote }}
{{- end }}

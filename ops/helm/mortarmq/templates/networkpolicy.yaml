{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "mortarmq.name" . }}
  labels: {{- include "mortarmq.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "mortarmq.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: peer }]
      from:
        - podSelector:
            matchLabels: {{- include "mortarmq.selector" . | nindent 14 }}
    - ports: [{ port: client }, { port: http }{{ if include "mortarmq.sqsPort" . }}, { port: sqs }{{ end }}{{ if include "mortarmq.amqpPort" . }}, { port: amqp }{{ end }}{{ if include "mortarmq.managementPort" . }}, { port: management }{{ end }}]
      {{- with .Values.networkPolicy.clientsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if (.Values.outbox).enabled }}
    - ports: [{ port: admin }]
      from:
        - podSelector:
            matchLabels: {{- include "mortarmq.outboxSelector" . | nindent 14 }}
    {{- end }}
    - ports: [{ port: admin }]
      {{- with .Values.networkPolicy.operatorsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}

{{- $name := include "mortarmq.name" . -}}
# Headless service through which nodes find each other, even before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "mortarmq.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "mortarmq.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 7189, targetPort: peer }
---
# Any ready node can serve clients and the admin API.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "mortarmq.labels" . | nindent 4 }}
    app.kubernetes.io/component: clients
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "mortarmq.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 7188, targetPort: client }
    - { name: admin, port: 7190, targetPort: admin }
    - { name: http, port: 7191, targetPort: http }
    {{- with include "mortarmq.sqsPort" . }}
    - { name: sqs, port: {{ . }}, targetPort: sqs }
    {{- end }}
    {{- with include "mortarmq.amqpPort" . }}
    - { name: amqp, port: {{ . }}, targetPort: amqp }
    {{- end }}
    {{- with include "mortarmq.managementPort" . }}
    - { name: management, port: {{ . }}, targetPort: management }
    {{- end }}

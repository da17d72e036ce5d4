{{- if (.Values.outbox).enabled }}
{{- $name := include "mortarmq.name" . -}}
{{- $outbox := .Values.outbox -}}
{{- $secret := required "outbox.existingSecret must name a Secret with the keys url and token (see values.yaml)" $outbox.existingSecret }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-outbox
  labels: {{- include "mortarmq.labels" . | nindent 4 }}
spec:
  replicas: {{ int $outbox.replicas }}
  selector:
    matchLabels: {{- include "mortarmq.outboxSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "mortarmq.outboxSelector" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # On SIGTERM, a relay finishes its batch.
      terminationGracePeriodSeconds: 60
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: relay
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"" }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - "outbox"
            - "relay"
            {{- with $outbox.table }}
            - {{ print "--table=" . | quote }}
            {{- end }}
            {{- with $outbox.poll }}
            - {{ print "--poll=" . | quote }}
            {{- end }}
            {{- if $outbox.postgresCaSecret }}
            - "--postgres-ca=/etc/mortarmq/postgres/ca.crt"
            {{- end }}
          env:
            - name: MORTARMQ_OUTBOX_URL
              valueFrom:
                secretKeyRef: { name: {{ quote $secret }}, key: url }
            - name: MORTARMQ_TOKEN
              valueFrom:
                secretKeyRef: { name: {{ quote $secret }}, key: token }
            - name: MORTARMQ_ADMIN
              value: {{ include "mortarmq.scheme" . | lower }}://{{ $name }}.{{ .Release.Namespace }}.svc:7190
            {{- if .Values.tls.existingSecret }}
            - name: MORTARMQ_TLS_CA
              value: /etc/mortarmq/tls/ca.crt
            {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: {{- toYaml $outbox.resources | nindent 12 }}
          {{- $cas := dict }}
          {{- with .Values.tls.existingSecret }}{{ $_ := set $cas "tls" . }}{{ end }}
          {{- with $outbox.postgresCaSecret }}{{ $_ := set $cas "postgres" . }}{{ end }}
          {{- if $cas }}
          volumeMounts:
            {{- range $volume, $_ := $cas }}
            - { name: {{ $volume }}, mountPath: /etc/mortarmq/{{ $volume }}, readOnly: true }
            {{- end }}
      volumes:
        {{- range $volume, $secretName := $cas }}
        - name: {{ $volume }}
          secret:
            secretName: {{ quote $secretName }}
            # The relay must not get the private key.
            items: [{ key: ca.crt, path: ca.crt }]
        {{- end }}
          {{- end }}
{{- end }}

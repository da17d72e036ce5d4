{{- $name := include "mortarmq.name" . -}}
{{- $config := .Values.config | default dict -}}
{{- $founders := include "mortarmq.founders" . | int -}}
{{- include "mortarmq.checkScaling" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "mortarmq.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-peers
  # A new cluster starts only when all of its nodes are up, so pods must start in parallel. Updates still go one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without an explicit partition, a pod that is deleted during an update can come back with the old template.
    rollingUpdate:
      partition: 0
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "mortarmq.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "mortarmq.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # A configuration change triggers a rolling restart.
        checksum/config: {{ include (print $.Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      # Service links can add MORTARMQ_ variables that are not configuration keys, which would stop the node from starting.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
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
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          {{- if .Values.requireSeparateHosts }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "mortarmq.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "mortarmq.selector" . | nindent 20 }}
          {{- end }}
      {{- with .Values.topologyKey }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "mortarmq.selector" $ | nindent 14 }}
      {{- end }}
      containers:
        - name: mortarmq
          {{- /* toJson keeps a numeric tag such as 20260101 from becoming 2.0260101e+07. */}}
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"" }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["serve", "--config", "/etc/mortarmq/config/{{ if $founders }}node-$(MORTARMQ_NODE_ID){{ else }}mortarmq{{ end }}.toml"]
          env:
            - name: MORTARMQ_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- with .Values.zoneLabel }}
            {{- if $config.zone }}{{ fail "set either zoneLabel or config.zone" }}{{ end }}
            - name: MORTARMQ_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: {{ printf "metadata.labels['%s']" . | quote }}
            {{- end }}
            {{- /* The environment overrides the file, so it must leave out the keys that config sets. */}}
            {{- if and (gt (int .Values.replicas) 1) (not $config.peer_secret) }}
            - name: MORTARMQ_PEER_SECRET
              valueFrom:
                secretKeyRef:
                  name: {{ required "existingSecret must name a Secret with the keys peer-secret and tokens (see values.yaml)" .Values.existingSecret | quote }}
                  key: peer-secret
            {{- end }}
            {{- if not $config.tokens }}
            - name: MORTARMQ_TOKENS
              valueFrom:
                secretKeyRef:
                  name: {{ required "existingSecret must name a Secret with the keys peer-secret and tokens (see values.yaml)" .Values.existingSecret | quote }}
                  key: tokens
            {{- end }}
            {{- if and (include "mortarmq.sqsPort" .) (not $config.sqs_secret) }}
            - name: MORTARMQ_SQS_SECRET
              valueFrom:
                secretKeyRef:
                  name: {{ required "existingSecret must name a Secret with the key sqs-secret (see values.yaml)" .Values.existingSecret | quote }}
                  key: sqs-secret
            {{- end }}
          ports:
            - { name: client, containerPort: 7188 }
            - { name: peer, containerPort: 7189 }
            - { name: admin, containerPort: 7190 }
            - { name: http, containerPort: 7191 }
            {{- with include "mortarmq.sqsPort" . }}
            - { name: sqs, containerPort: {{ . }} }
            {{- end }}
            {{- with include "mortarmq.amqpPort" . }}
            - { name: amqp, containerPort: {{ . }} }
            {{- end }}
            {{- with include "mortarmq.managementPort" . }}
            - { name: management, containerPort: {{ . }} }
            {{- end }}
          {{- with include "mortarmq.preStopSeconds" . | int }}
          # Kubernetes removes the endpoint and stops the pod at the same time, so new connections still arrive for a moment.
          lifecycle:
            preStop:
              sleep: { seconds: {{ . }} }
          {{- end }}
          startupProbe:
            httpGet: { path: /healthz, port: admin, scheme: {{ include "mortarmq.scheme" . }} }
            periodSeconds: {{ int .Values.startupProbe.periodSeconds }}
            failureThreshold: {{ int .Values.startupProbe.failureThreshold }}
          livenessProbe:
            httpGet: { path: /healthz, port: admin, scheme: {{ include "mortarmq.scheme" . }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin, scheme: {{ include "mortarmq.scheme" . }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/mortarmq }
            - { name: config, mountPath: /etc/mortarmq/config, readOnly: true }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /etc/mortarmq/tls, readOnly: true }
            {{- end }}
            {{- if .Values.peerTls.existingSecret }}
            - { name: peer-tls, mountPath: /etc/mortarmq/peer-tls, readOnly: true }
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
            {{- if $founders }}
            items:
              {{- range $id := until (int .Values.replicas) }}
              - { key: {{ lt $id $founders | ternary "mortarmq" "joining" }}.toml, path: node-{{ $id }}.toml }
              {{- end }}
            {{- end }}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.peerTls.existingSecret }}
        - name: peer-tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "mortarmq.selector" . | nindent 10 }}
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}

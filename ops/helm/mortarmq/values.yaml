# 1 for a single node, 3 or 5 for a cluster. To change it later, follow "Scaling" in docs/operating/deploying.md.
replicas: 3
# If true, pods with an empty volume never found a cluster, and stay unready until `mortarmq members add` admits them.
# Leave it false for the first install. Set it when you first change replicas, and keep it set. A single node ignores it.
join: false
# The number of pods that found the cluster and vote, if not all do. The others stay unready until
# `mortarmq members add --no-replica` admits them; see docs/operating/scaling.md. Changing it later does not change who votes.
voters: null

image:
  repository: mortarmq
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A Secret with the keys peer-secret (at least 16 characters) and tokens (a JSON list of `mortarmq hash-token --json` entries):
#   kubectl create secret generic mortarmq --from-literal=peer-secret="$(openssl rand -hex 24)" --from-literal=tokens='[ENTRY]'
# Required, unless config sets tokens and, in a cluster, peer_secret. Pods read the Secret only when they start.
existingSecret: ""

# Node configuration: any key of docs/reference/configuration.md except node_id and data_dir. A key here replaces the value from
# the chart or from existingSecret. Listeners must keep their ports. The values are stored in a ConfigMap, so avoid
# peer_secret, sqs_secret and admin_password here; tokens and users hold only hashes. For example:
#   users:
#     - {name: anna, argon2: "HASH FROM mortarmq hash-password", grants: [{action: produce, patterns: ["orders*"]}]}
config:
  log_format: json
  log_level: info
  disk_reserve_bytes: 256MiB
  max_connections: 4096

# TLS for clients and the admin API: a Secret of type kubernetes.io/tls (tls.crt, tls.key). Empty disables TLS.
# With serviceMonitor.enabled, the Secret must also hold the issuer's certificate as ca.crt, and the certificate must name
# RELEASE-mortarmq.NAMESPACE.svc. `kubectl create secret tls` and ACME issuers do not write ca.crt.
# Here and below, RELEASE-mortarmq is just RELEASE if the release name contains mortarmq.
tls:
  existingSecret: ""

# TLS between the nodes: a Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. The certificate must allow
# server and client authentication and name *.RELEASE-mortarmq-peers.NAMESPACE.svc.DOMAIN. If empty, peer traffic is unencrypted.
peerTls:
  existingSecret: ""

# The Amazon SQS API, on port 9324. It needs the key sqs-secret (at least 32 bytes) in existingSecret.
sqs:
  enabled: false

# AMQP 0-9-1 for RabbitMQ clients, on port 5672, or 5671 with TLS.
amqp:
  enabled: false

# The read-only part of RabbitMQ's management API, for KEDA and monitoring tools, on port 15672, or 15671 with TLS.
management:
  enabled: false

# Relays that publish the rows of a PostgreSQL outbox table; see docs/guides/outbox.md.
outbox:
  enabled: false
  # A Secret with the keys url (postgres://USER:PASSWORD@HOST/DATABASE) and token (with the produce grant on the table's topics).
  existingSecret: ""
  # One relay works at a time. A second takes over if it fails.
  replicas: 2
  table: mortarmq_outbox
  poll: 100ms
  # A Secret whose ca.crt issued the database's certificate. Empty trusts the CAs of the image.
  postgresCaSecret: ""
  # With tls.existingSecret, that Secret needs a ca.crt, and its certificate must name RELEASE-mortarmq.NAMESPACE.svc.
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
    limits:
      memory: 256Mi

clusterDomain: cluster.local

persistence:
  # Empty selects the default class. It must preserve fsynced data when a host fails, and must not be a network file system.
  storageClass: ""
  size: 20Gi
  # Annotations for the volume claims. Volumes outlive their pods and the release, so acknowledged data is kept.
  annotations: {}

resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 2Gi

service:
  type: ClusterIP
  annotations: {}

# How long a terminating pod keeps serving, while load balancers stop sending to it. It counts toward the grace period.
# By default 5 from Kubernetes 1.30 on. Older versions cannot delay a stop, and allow only 0.
preStopSeconds: null
# On SIGTERM, a node transfers leadership and finishes the requests in flight.
terminationGracePeriodSeconds: 60
# In a rolling update, the time that a ready node gets to catch up before the next one restarts.
minReadySeconds: 15

startupProbe:
  # Allow an hour: a new cluster starts only when all nodes are up, and a large recovery can be slow.
  periodSeconds: 5
  failureThreshold: 720

# Nodes on the same host fail together. If false, separate hosts are preferred but not required.
requireSeparateHosts: true
# Spread the nodes over this topology where possible. Empty disables spreading.
topologyKey: topology.kubernetes.io/zone
# The pod label that holds each node's `zone`. From Kubernetes 1.35 on, pods inherit topology.kubernetes.io/zone from their hosts.
# A pod that lacks the label does not start. Empty sets no zone.
zoneLabel: ""

nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

serviceAccount:
  annotations: {}

networkPolicy:
  # Restricts the peer port to the nodes, and the others to the listed sources. An empty list allows any source.
  # clientsFrom covers the wire protocol, HTTP, SQS, AMQP and its management API. operatorsFrom covers the admin port, which has the console.
  # The HTTP port serves the admin API too, so only grants keep clients away from it.
  enabled: false
  clientsFrom: []
  operatorsFrom: []

serviceMonitor:
  # For the Prometheus Operator. /metrics requires a token with the grant read on *; tokenSecret names a Secret in this namespace that holds it.
  # Targets get job="mortarmq", as ops/alerts.yaml expects. With TLS, tls.existingSecret needs a ca.crt; see above.
  enabled: false
  interval: 30s
  labels: {}
  tokenSecret:
    name: ""
    key: token

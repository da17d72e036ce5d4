# Scales the workers of the task `mail` by their demand, from zero. See docs/operating/autoscaling.md.
#
# Needs KEDA, and a Secret with a token that may consume the topic, and create it if the worker declares it:
#
#   kubectl create secret generic mail-worker --from-literal=token=TOKEN
#
# Replace NAMESPACE and the image. If the chart has networkPolicy.clientsFrom, list KEDA's namespace there.
#
# The two URLs are those of a broker without TLS. With TLS, change them to https://. Unless its CA is a public one, also give that
# to the worker as MORTARMQ_TLS_CA, and to KEDA as the parameter `ca` of the TriggerAuthentication.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mail-worker
spec:
  # KEDA sets `replicas`.
  selector:
    matchLabels: { app: mail-worker }
  template:
    metadata:
      labels: { app: mail-worker }
    spec:
      # Above --grace, so that the worker can release its unfinished jobs before it is killed.
      terminationGracePeriodSeconds: 70
      containers:
        - name: worker
          image: REGISTRY/shop
          command: [python, -m, mortarmq, worker, "shop:app", --task=mail, --concurrency=8, --grace=60]
          env:
            - { name: MORTARMQ_URL, value: "http://mortarmq.NAMESPACE.svc:7191" }
            - name: MORTARMQ_TOKEN
              valueFrom:
                secretKeyRef: { name: mail-worker, key: token }
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: mail-worker
spec:
  secretTargetRef:
    - { parameter: token, name: mail-worker, key: token }
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: mail-worker
spec:
  scaleTargetRef: { name: mail-worker }
  minReplicaCount: 0
  maxReplicaCount: 20
  # In seconds. With no replica, a new job waits up to this long before a pod starts.
  pollingInterval: 10
  triggers:
    - type: metrics-api
      metadata:
        url: http://mortarmq.NAMESPACE.svc:7191/v1/topics/mail/groups/default/demand
        valueLocation: demand
        # The worker's --concurrency.
        targetValue: "8"
        authMode: bearer
      authenticationRef: { name: mail-worker }

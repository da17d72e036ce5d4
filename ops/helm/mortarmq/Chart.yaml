apiVersion: v2
name: mortarmq
description: A durable message broker that accounts for every message
type: application
version: 0.6.0
appVersion: "0.6.0"
# Node ids come from the apps.kubernetes.io/pod-index label, which requires Kubernetes 1.28.
kubeVersion: ">=1.28.0-0"

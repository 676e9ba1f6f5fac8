apiVersion: v2
name: laneway
description: A replicated message broker with ordered lanes, leases, retries and dead letters
version: 0.10.0
appVersion: "0.10.0"
# For StatefulSet start ordinals and the pod-index label.
kubeVersion: ">=1.28.0-0"

apiVersion: v2
name: ios
description: Ios, a replicated key-value store that clients of etcd can use
# deploy/helm/package replaces both with the version of the program.
version: 0.0.0
appVersion: latest
# A pod reads the id of its member from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"

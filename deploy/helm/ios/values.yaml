# docs/start/containers.md describes the installation. All objects are named after the release, here called RELEASE.

# The number of members. `helm upgrade` with another number adds or removes members.
members: 3

# The zones and the roles of the members, by id, such as [west, west, east] and [preferred, preferred, voter]. They
# apply at the bootstrap and for a new member; `ios member set` changes them. A zone only names where the member's
# volume is.
zones: []
roles: []

# How long an updated pod is ready before the next one stops. It should exceed the time for which DNS responses are
# cached.
minReadySeconds: 35

image:
  repository: ios
  # The default is the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

tls:
  # The pods wait for the Secrets RELEASE-trust, RELEASE-members and RELEASE-root, which hold the files of
  # `ios tls`. Without TLS, every pod that reaches a member can read and write all data.
  enabled: true

networkPolicy:
  # Only members reach the port for members. This needs a network plugin that enforces policies.
  enabled: true
  # Who else reaches the port for clients, and that for metrics, such as [{podSelector: {matchLabels: {app: billing}}}].
  # With an empty list, everybody does.
  clients: []
  metrics: []

# The tables cluster, node, timing and journal of ios.toml, such as {node: {history_time: 1h}}. The table cluster
# applies only at the bootstrap.
settings: {}

# A member takes half of the memory limit as its budget, and almost a quarter as its quota. There is no limit on
# CPU time, because a throttled leader misses its heartbeats.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# Kubernetes refuses to change these after the installation.
storage:
  size: 10Gi
  # The default is the default class of the cluster.
  className: ""

antiAffinity:
  # With false, members share a machine if there is no other.
  required: true
  # With topology.kubernetes.io/zone, each member has a zone of its own.
  topologyKey: kubernetes.io/hostname

# These four apply to all pods.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Set a key to null if the platform assigns it. The volumes are accessible through fsGroup.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

monitoring:
  # A ServiceMonitor for the Prometheus Operator. Its job is NAMESPACE/RELEASE.
  serviceMonitor: false
  # A PrometheusRule. The rules cover all clusters that a Prometheus scrapes, so one release needs them.
  alerts: false
  # A ConfigMap for the dashboard sidecar of Grafana. It covers all clusters too.
  dashboard: false
  # Labels by which Prometheus and Grafana select these three objects.
  labels: {}

backup:
  # With s3://BUCKET/PATH, a pod runs `ios backup --follow`. With TLS, it needs the Secret RELEASE-backup.
  target: ""
  # A Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, and perhaps AWS_ENDPOINT_URL.
  # With a role, it needs no key.
  secret: ""
  # An existing ServiceAccount that has a role for S3, as by IRSA or EKS Pod Identity.
  serviceAccount: ""
  # How far back a restore can go.
  keepFor: 7d
  # Public keys of `age-keygen`, for which the files are encrypted.
  recipients: []
  resources:
    requests: { cpu: 50m, memory: 256Mi }
    limits: { memory: 1Gi }

restore:
  # Like backup.secret, but for the members, so that `ios restore s3://...` works in their pods.
  secret: ""

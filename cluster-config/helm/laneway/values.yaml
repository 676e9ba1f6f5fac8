image:
  # Required: the repository that you pushed cluster-config/Dockerfile to.
  repository: ""
  # Defaults to the chart's appVersion. To return to the previous release, use `helm rollback`.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Changing this changes the pods, not the members: also run `laneway ctl cluster add-node` or `remove-node`.
# Before going beyond three, run `laneway ctl cluster configure --replicas 3`, or every node stores everything.
nodes: 3
# The initial count. Keep it as it is after the first start.
partitions: 4

# Further variables, such as LANEWAY_LOG_LEVEL: debug. See docs/configuration.md.
env: {}
envFrom: []

tls:
  # TLS for clients, and mutual TLS between nodes.
  enabled: true
  # A secret with tls.crt, tls.key and ca.crt. Empty generates one.
  existingSecret: ""
  # Further host names for the generated certificate.
  extraNames: []
  # Raise this to renew the generated certificate under the same CA. A change of extraNames also does that.
  revision: 1

keys:
  # Require an API key on the HTTP port.
  apiKeys: true
  # A secret with master.key and encryption.key, 64 hexadecimal digits each. Empty generates one.
  existingSecret: ""

podMonitor:
  # Have the Prometheus Operator scrape the nodes and the relay, under the job names that the alerts expect.
  enabled: false
  # Required if API keys are on: a secret whose `token` is a key with the permission cluster.monitor.
  tokenSecret: ""
  # The labels by which your Prometheus selects monitors.
  labels: {}

tyo:
  # Serve tyo-mq clients on port 17352. API keys do not protect that port: see docs/tyo-mq.md.
  enabled: false

outbox:
  # Run the relay of docs/outbox.md. It serves probes and /metrics on port 6640.
  enabled: false
  # Required: a secret with LANEWAY_OUTBOX_DATABASE and, if API keys are on, LANEWAY_TOKEN.
  existingSecret: ""
  replicas: 1
  # Further variables, such as LANEWAY_OUTBOX_TABLE. Set LANEWAY_URL if your own certificate lacks the service's full name.
  env: {}
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
  podAnnotations: {}
  # For the database's sslrootcert.
  extraVolumes: []
  extraVolumeMounts: []

archive:
  # Such as s3://backups/prod. Empty turns the archive off. See docs/backup.md.
  url: ""
  # For a store other than Amazon S3.
  endpoint: ""
  region: ""
  # Empty keeps the defaults: 5s, 24h and 7d.
  interval: ""
  baseEvery: ""
  retain: ""
  # A secret with the file `credentials`, in the format of ~/.aws/credentials. Or give the AWS_* variables in envFrom,
  # or a role through serviceAccount.
  credentialsSecret: ""
  # A secret with archive.key, 64 hexadecimal digits, which encrypts every object.
  keySecret: ""
  # A secret with the store's ca.crt.
  caSecret: ""

# The nodes' service account, through which EKS gives them a role. See docs/archive-stores.md.
serviceAccount:
  create: false
  # Empty is the StatefulSet's name if the account is created, and otherwise the namespace's default account.
  name: ""
  # For the created account, such as eks.amazonaws.com/role-arn.
  annotations: {}

# Run only pod 1, as a standby that follows the archive. It needs the other site's keys in keys.existingSecret, and is unready until
# it is promoted. After the promotion, upgrade with `standby: false`, which adds the other nodes.
standby: false

# Run the pods without the broker, for `laneway restore` and `laneway recover`.
maintenance: false

service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local

storage:
  # To raise it later, see "Larger volumes" in docs/deployment.md.
  size: 20Gi
  className: ""

# A node sizes itself by limits.memory. A new cluster with generated keys gets its request as the limit; give any other a limit
# yourself. See "Memory" in docs/deployment.md.
resources:
  requests:
    cpu: "1"
    memory: 2Gi

# Never put two nodes on one machine. Turn it off to try the chart on a small cluster.
onePerHost: true
# The pod label that gives a node its zone. Kubernetes 1.35 and later copy this one from the machine; before that, a controller or
# policy must set it before the container starts. A pod without the label has no zone.
zoneLabel: topology.kubernetes.io/zone
nodeSelector: {}
tolerations: []
podAnnotations: {}
extraVolumes: []
extraVolumeMounts: []
# How long a node keeps serving before it is stopped, while services and balancers take it out.
preStopSeconds: 5

# These four apply to the nodes and to the relay.
podLabels: {}
priorityClassName: ""
# Each field replaces the chart's own, and "" removes it: OpenShift needs that for runAsUser, runAsGroup and fsGroup.
podSecurityContext: {}
securityContext: {}

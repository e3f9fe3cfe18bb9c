# The values of the Tidewater chart, with their defaults. docs/kubernetes.md has the procedures.

# The number of nodes, from `copies` to 64. Change it only with `helm upgrade`, which also moves the data.
replicas: 3

# The owners of each key (layout.replicas) and the number of partitions. Neither can change after the installation.
copies: 3
partitions: 1024

# Build the image from deploy/Dockerfile. An empty tag means the chart's appVersion.
image:
  repository: localhost/tidewater
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The volume claim of each node. An empty class means the cluster's default. To change either value later, follow
# "A full volume" in docs/kubernetes.md.
storage:
  size: 10Gi
  className: ""

# The resources of a node. Its `memory` setting is a third of the memory limit, which must be given in Mi or Gi. Its
# `threads` setting is the CPU limit, or else the CPU request but at least 2.
resources:
  requests: {cpu: 250m, memory: 2Gi}
  limits: {memory: 2Gi}

# true: spread the pods evenly over zones, and a key's owners over the zones of their pods. Kubernetes must copy the label
# topology.kubernetes.io/zone from machines to pods (the feature gate PodTopologyLabelsAdmission). A dot in a zone becomes `_`.
zones: false

# true: each node needs a machine of its own. With false, the loss of one machine can take a quorum with it.
# Empty: true for a new cluster, while an installed one keeps its rule.
distinctMachines: ""

nodeSelector: {}
tolerations: []
# The affinity of the pods that mount a data volume. `distinctMachines` adds its rule to these.
affinity: {}

# Annotations of the nodes' pods, of the Jobs' pods and of the Service for clients.
podAnnotations: {}
jobAnnotations: {}
serviceAnnotations: {}

# The user and group of all containers and volumes. Set "" if the platform assigns them, as OpenShift does.
userId: 10001

# A Secret whose key `password` has one password on each line. Empty: the chart generates one.
passwordSecret: ""

tls:
  # A Secret with the ca.crt and ca.key from `tidewater tls init`. Empty: the chart generates an authority.
  authoritySecret: ""
  # The validity of the certificates, which each pod renews at least daily.
  days: 90

# The seconds for which a stopping pod is not ready but still serves requests.
shutdownDelay: 5

# The time limit of a change of the members.
membersTimeout: 1h

# An upgrade first waits, for at most `membersTimeout`, until all members are up and in sync. Turn this off for an upgrade that
# repairs a pod which cannot start.
waitBeforeUpgrade: true

# Scheduled backups go to a volume claim that all pods can mount (ReadWriteMany), or to a bucket.
backup:
  claim: ""
  # s3://BUCKET/PREFIX, and a Secret with the AWS_* variables for it.
  bucket: ""
  bucketSecret: ""
  # A Secret whose key `backup.key` is a file from age-keygen. It encrypts backups, and a restore needs it. Nodes read it
  # only when they start. `recipients` lists further public keys, such as that of an offline key.
  keySecret: ""
  recipients: []
  interval: 1h
  keep: 24

# With a backup's ID, `helm install` only fills the volumes. `id` is any text that no earlier restore has used.
restore:
  backup: ""
  id: ""

# A ServiceMonitor and a PrometheusRule with the alerts, for the Prometheus operator.
monitoring:
  enabled: false
  labels: {}

# Further settings of docs/configuration.md, such as {consistency: {write: all}}. A new cluster gets
# resp.cluster_port_offset 10000, which opens port 17001 for cluster clients, while an installed one keeps its value.
# The value 0 closes that port.
settings: {}

clusterDomain: cluster.local

# The longest time for which the cluster's DNS and your clients cache a pod's address. A new pod waits that long before it
# starts its node, so that cluster clients are never sent to the previous pod's address.
dnsCacheSeconds: 30

# IPv4 or IPv6: the family of the Services and of the pods' names. Empty: the cluster's first. It cannot change later.
ipFamily: ""

# The number of members: 1, 3 or 5.
replicas: 3

image:
  repository: varve
  # The version of the chart's app, if empty.
  tag: ""

storage:
  size: 8Gi
  # The cluster's default class, if empty.
  class: ""

resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 2Gi}

# A secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. Clients and members then
# need certificates of this CA. The members' must name RELEASE, RELEASE.NAMESPACE.svc,
# RELEASE-members.NAMESPACE.svc and *.RELEASE-members.NAMESPACE.svc.
tlsSecret: ""

# More flags, such as --quota-backend-bytes=8589934592.
flags: []

# The user and group of all pods. With `auto`, OpenShift chooses them.
userId: 10001

# As in the specification of a pod. They apply to all pods of the release.
imagePullSecrets: []
nodeSelector: {}
priorityClassName: ""
tolerations: []

# If empty, members prefer different machines.
affinity: {}

podAnnotations: {}
# For the service of the clients.
serviceAnnotations: {}

# A PodMonitor and a PrometheusRule with Varve's alerts, for the Prometheus operator.
podMonitor:
  enabled: false
  labels: {}

# A ConfigMap with Varve's dashboard. Grafana's sidecar finds it by these labels.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}

# A continuous backup, in the folder `varve` of the volume RELEASE-backup. That outlives the release.
backup:
  enabled: false
  size: 50Gi
  class: ""
  # The claim of a volume to use instead.
  existingClaim: ""
  # A secret with `username` and `password` of a user with the role root, if the cluster checks users.
  userSecret: ""
  # More flags of `varvectl snapshot follow`, such as --retention=72h.
  flags: []

# `helm install` begins with a backup if `claim` names its volume.
restore:
  claim: ""
  # The folder of a continuous backup in that volume, or a snapshot of Varve or etcd.
  path: varve
  # More flags of `varvectl snapshot restore`, such as --at=2026-12-24T18:00:00Z.
  flags: []

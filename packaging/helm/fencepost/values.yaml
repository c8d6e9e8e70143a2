# Required: an image built from the project's Dockerfile, with its tag.
image: ""
imagePullSecrets: []

# More than one broker needs `state`.
replicas: 1
# A postgres:// URL without a password. If it is empty, the state is on a disk.
state: ""
# A postgres:// or s3:// URL for the records. By default they are stored with the state.
store: ""
# An s3:// URL to which older records move from PostgreSQL. Its keys belong in `envSecret`.
archive: ""
# Used only without `state`. Kubernetes rejects later changes.
disk:
  size: 10Gi
  storageClass: ""

# Broker configs, such as `num.partitions: 6`. A value may contain $(POD_NAME), $(POD_INDEX) and
# $(POD_ZONE), as in `broker.rack: $(POD_ZONE)`.
config: {}
# A Secret whose keys become environment variables, such as PGPASSWORD or AWS_SECRET_ACCESS_KEY.
envSecret: ""
# A Secret whose keys become files in /etc/fencepost/files, such as the database's CA.
filesSecret: ""
# A Secret with the admin port's `token` and `read-token`. By default the chart generates one.
tokenSecret: ""

tls:
  # A Secret with `tls.key` and `tls.crt`. It turns on TLS for clients and between brokers.
  secret: ""
  # A key of that Secret with both in one file. Only such a file is reloaded without a restart.
  keystore: ""
  # Whether the admin port uses TLS too. The PodMonitor then needs `ca.crt` in the Secret.
  admin: false

# Resources for the Prometheus Operator, and the labels by which it selects them.
prometheus:
  podMonitor: false
  rules: false
  labels: {}

clusterDomain: cluster.local
# With `state`, a new pod is unready for this long. A rolling update then stops the next broker only
# after cached DNS records of the previous one have expired.
readinessDelaySeconds: 30
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Unless this has a `podAntiAffinity`, brokers prefer different nodes and zones.
affinity: {}
# These replace the cluster's default constraints. `labelSelector` defaults to this release's pods.
topologySpreadConstraints: []
resources:
  requests: {cpu: 250m, memory: 512Mi}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  # Otherwise every mount opens the broker's private files to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

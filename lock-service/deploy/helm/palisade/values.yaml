# The settings of Palisade's Helm chart. docs/operating/kubernetes.md shows how to install it.

# The name of the StatefulSet and of the service for clients, and the prefix of all other names. By default, the name of the
# release.
fullnameOverride: ""

# The number of nodes: 1, 3 or 5. Before you reduce it, run `palisade members remove` for the pods that will be deleted.
replicaCount: 3

# For how long after `helm install` pods without data may bootstrap a cluster. Later, they wait for their volumes or a backup. Use 0 to
# restore a backup. With `helm template`, use null: then only `bootstrap-until` in the secret counts, which always applies too.
bootstrapMinutes: 15

image:
  repository: palisade
  # By default, the chart's `appVersion`. Put a tag such as "1.10" in quotes, or YAML reads it as 1.1.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# More settings of `palisaded serve`, as environment variables: for example {PALISADE_ELECTION_TIMEOUT_MS: 500}.
settings: {}

# The lock table may take a quarter of the memory limit. Then the nodes reject new locks.
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 1Gi}

persistence:
  size: 10Gi
  # By default, the default storage class of your Kubernetes cluster.
  storageClass: ""
  accessModes: [ReadWriteOnce]

# The secrets that `make-secrets` writes. By default, they have the name of the release and the suffixes -peer-tls, -http-tls and
# -tokens.
secrets:
  # Certificate, key and CA for connections between the nodes: tls.crt, tls.key and ca.crt.
  peerTls: ""
  # The same for clients.
  httpTls: ""
  # tokens.toml and bootstrap-until.
  tokens: ""

# Let cert-manager issue and renew both certificates. `make-secrets` is still needed for the tokens.
certManager:
  enabled: false
  # More names and IP addresses at which clients reach the service.
  hosts: []
  # The issuer of the HTTPS certificate, for example {name: company-ca, kind: ClusterIssuer}. It must accept names inside of
  # Kubernetes, which public CAs do not. By default, a CA of its own.
  httpIssuer: {}

service:
  # LoadBalancer or NodePort serves clients outside.
  type: ClusterIP
  annotations: {}

# The issuer of the Kubernetes cluster's service account tokens, such as https://kubernetes.default.svc.cluster.local. The nodes then fetch
# its keys from the API server, with the token of their own pod. A public issuer, as in EKS, GKE or AKS, does not need this.
kubernetesIssuer: ""

# Also serve clients that speak the Redis protocol, on port 7301 of the services. They need TLS and an access token.
redis:
  enabled: false

networkPolicy:
  enabled: true
  # Who may connect to the client ports, as in `ingress.from`. By default, everybody. Every request needs an access token.
  clients: []
  # Who else may connect to port 7101 if `clients` is set. With `serviceMonitor.enabled`, the default is the pods of the
  # Prometheus Operator's servers and agents, in all namespaces.
  prometheus: []

# Before a pod stops, it waits until the cluster keeps a healthy quorum without it. With fewer than three nodes, pods do not wait.
safeStop:
  # After this time, the pod stops anyway. 0 turns the wait off.
  waitSeconds: 120
  # A secret with an access token of the role `read`. By default, the one that `make-secrets` writes for Prometheus.
  tokenSecret: {name: "", key: token}

# A CronJob that writes a backup to a volume, verifies it, and records that for the alert PalisadeBackupMissing.
backup:
  enabled: false
  # In UTC. The alert expects at least one backup a day.
  schedule: "30 2 * * *"
  # Older backups are deleted.
  keepDays: 30
  # The volume should outlast the nodes' volumes. By default, the chart creates the claim NAME-backup, which an uninstall keeps.
  existingClaim: ""
  size: 10Gi
  storageClass: ""
  # A secret with an access token of the role `backup`. By default, the one that `make-secrets` writes.
  tokenSecret: {name: "", key: token}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # What your Prometheus selects, for example {release: prometheus}.
  labels: {}
  # A secret with an access token of the role `read`. By default, the one that `make-secrets` writes.
  tokenSecret: {name: "", key: token}

# With `required`, a pod waits for a machine of its own. `preferred` lets pods share a machine, whose loss can stop the cluster. By
# default, an install uses `required`, and an upgrade keeps what the release has. Set it if you use `helm template`, as Argo CD does,
# which cannot tell an upgrade from an install.
antiAffinity: ""
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

# OpenShift chooses the ids itself: set all three to null there. Other fields are added to the chart's own.
podSecurityContext: {runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
# More fields for the security context of the container.
securityContext: {}

# The DNS domain of your Kubernetes cluster. Pass the same to `make-secrets --cluster-domain`.
clusterDomain: cluster.local

# All options at once, for tests/deployment/check-deploy and tests/deployment/test-kubernetes.
enabled: true
fullnameOverride: locks
replicaCount: 5
image: {repository: registry.example/palisade, tag: 20270131, pullPolicy: Always}
imagePullSecrets: [{name: registry}]
settings:
  PALISADE_ELECTION_TIMEOUT_MS: "500"
  PALISADE_OTLP_ENDPOINT: http://collector:4318
  PALISADE_REDIS_MUST_EXPIRE: true
  PALISADE_SNAPSHOT_AFTER_ENTRIES: 1000000
kubernetesIssuer: https://kubernetes.default.svc
redis: {enabled: true}
safeStop: {waitSeconds: 60}
podSecurityContext: {runAsUser: 1000680000, runAsGroup: null, fsGroup: 1000680000}
securityContext: {runAsNonRoot: true}
persistence: {size: 20Gi, storageClass: fast, accessModes: [ReadWriteOncePod]}
certManager:
  enabled: true
  hosts: [locks.example, 192.0.2.7, "2001:db8::7"]
  httpIssuer: {name: company-ca, kind: ClusterIssuer}
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
networkPolicy: {clients: [{namespaceSelector: {matchLabels: {team: billing}}}]}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
backup: {enabled: true, schedule: "0 */6 * * *", keepDays: 7, size: 5Gi, storageClass: local}
antiAffinity: required
nodeSelector: {disk: ssd}
tolerations: [{key: locks, operator: Exists}]
priorityClassName: system-cluster-critical
podLabels: {team: platform}
podAnnotations: {example.com/note: "1"}

replicaCount: 1
networkPolicy: {enabled: false}
persistence: {size: 1Gi}
resources: {}
certManager: {enabled: true}

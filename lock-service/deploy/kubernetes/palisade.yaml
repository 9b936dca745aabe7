---
# Source: palisade/templates/networkpolicy.yaml
# Only nodes may connect to the port for peers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: palisade
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: palisade
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 7201
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: palisade
    - ports:
        - port: 7101

---
# Source: palisade/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: palisade
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  # Three nodes serve while one is down.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: palisade

---
# Source: palisade/templates/services.yaml
# Which pods belong together. Its names lead to the pods' own addresses, which change.
apiVersion: v1
kind: Service
metadata:
  name: palisade-peers
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: palisade
  ports:
    - name: peer
      port: 7201
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
---
# Source: palisade/templates/services.yaml
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: palisade
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: palisade
  ports:
    - name: http
      port: 7101
      appProtocol: https
      targetPort: http
---
# Source: palisade/templates/services.yaml
# One for each pod, also for those of a larger cluster. The address stays the same when the pod is replaced, so that nodes and
# clients find it at once, however long names are cached.
apiVersion: v1
kind: Service
metadata:
  name: palisade-0
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  # Nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: palisade-0
  ports:
    - name: peer
      port: 7201
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
---
# Source: palisade/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: palisade-1
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  # Nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: palisade-1
  ports:
    - name: peer
      port: 7201
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
---
# Source: palisade/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: palisade-2
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  # Nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: palisade-2
  ports:
    - name: peer
      port: 7201
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
---
# Source: palisade/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: palisade-3
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  # Nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: palisade-3
  ports:
    - name: peer
      port: 7201
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
---
# Source: palisade/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: palisade-4
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  # Nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: palisade-4
  ports:
    - name: peer
      port: 7201
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https

---
# Source: palisade/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: palisade
  namespace: palisade
  labels:
    app.kubernetes.io/name: palisade
spec:
  serviceName: palisade-peers
  # For five nodes, change this: new pods join. Before you reduce it, run `palisade members remove` for the pods that go;
  # afterwards, delete their volume claims.
  replicas: 3
  # Start all pods at once: a node is not ready before it has found the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: palisade
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: palisade
    spec:
      # After the wait in `preStop`, a stop has 30 s to hand the leadership over, let requests end, and close the log.
      terminationGracePeriodSeconds: 150
      automountServiceAccountToken: false
      # Kubernetes's own variables for services would also begin with PALISADE_.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Each pod on a machine of its own, if there are enough.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: palisade
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: palisade
      containers:
        - name: palisaded
          image: palisade:0.8.0
          imagePullPolicy: IfNotPresent
          # The first pods begin the cluster. Those that are added later join it.
          command: [sh, -c]
          args:
            - |
              if [ "${POD_NAME##*-}" -ge 3 ]; then
                  export PALISADE_JOIN="$PALISADE_INITIAL_PEERS"
                  unset PALISADE_INITIAL_PEERS PALISADE_BOOTSTRAP_UNTIL
              fi
              exec palisaded serve
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PALISADE_NAME
              value: $(POD_NAME)
            - name: PALISADE_DATA_DIR
              value: /var/lib/palisade/data
            - name: PALISADE_LISTEN_HTTP
              value: "[::]:7101"
            - name: PALISADE_LISTEN_PEER
              value: "[::]:7201"
            - name: PALISADE_ADVERTISE_HTTP
              value: $(POD_NAME).palisade.svc.cluster.local:7101
            - name: PALISADE_ADVERTISE_PEER
              value: $(POD_NAME).palisade.svc.cluster.local:7201
            # The pods can begin a cluster only until the time in the secret, a day after make-secrets. Later, a pod without
            # data joins the others, and if all volumes are empty, the pods wait for them or for a backup.
            - name: PALISADE_BOOTSTRAP_UNTIL
              valueFrom:
                secretKeyRef: {name: palisade-tokens, key: bootstrap-until}
            - name: PALISADE_INITIAL_PEERS
              value: palisade-0.palisade.svc.cluster.local:7201,palisade-1.palisade.svc.cluster.local:7201,palisade-2.palisade.svc.cluster.local:7201
            - name: PALISADE_PEER_CERT
              value: /etc/palisade/peer/tls.crt
            - name: PALISADE_PEER_KEY
              value: /etc/palisade/peer/tls.key
            - name: PALISADE_PEER_CA
              value: /etc/palisade/peer/ca.crt
            - name: PALISADE_HTTP_CERT
              value: /etc/palisade/http/tls.crt
            - name: PALISADE_HTTP_KEY
              value: /etc/palisade/http/tls.key
            - name: PALISADE_AUTH_FILE
              value: /etc/palisade/auth/tokens.toml
          ports:
            - name: http
              containerPort: 7101
            - name: peer
              containerPort: 7201
          # A rolling update stops a pod even if another one is not ready. So the node serves on until the cluster can do
          # without it.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    export PALISADE_CA=/etc/palisade/http/ca.crt PALISADE_TOKEN_FILE=/etc/palisade/stop/token
                    export PALISADE_ENDPOINTS=https://palisade-0.palisade.svc.cluster.local:7101,https://palisade-1.palisade.svc.cluster.local:7101,https://palisade-2.palisade.svc.cluster.local:7101
                    end=$(($(date +%s) + 120))
                    while true; do
                        said=$(palisade members may-stop "$POD_NAME" --wait 3s 2>&1)
                        status=$?
                        echo "preStop: $said" >/proc/1/fd/2
                        # 75 means no. Do not wait if nobody can be asked, as when an uninstall has deleted the services.
                        [ $status -eq 75 ] && [ "$(date +%s)" -lt $end ] || exit $status
                        sleep 1
                    done
          # Only asks whether the process lives, so losing the majority restarts nothing.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A linearizable read works here.
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 6
            failureThreshold: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/palisade}
            - {name: peer-tls, mountPath: /etc/palisade/peer, readOnly: true}
            - {name: http-tls, mountPath: /etc/palisade/http, readOnly: true}
            - {name: auth, mountPath: /etc/palisade/auth, readOnly: true}
            - {name: stop-token, mountPath: /etc/palisade/stop, readOnly: true}
      # Update a secret to replace its files.
      volumes:
        - name: peer-tls
          secret: {secretName: palisade-peer-tls, defaultMode: 0440}
        - name: http-tls
          secret: {secretName: palisade-http-tls, defaultMode: 0440}
        - name: auth
          secret: {secretName: palisade-tokens, defaultMode: 0440}
        # Without this secret, pods start, and stop without waiting.
        - name: stop-token
          secret:
            secretName: palisade-prometheus
            items: [{key: token, path: token}]
            defaultMode: 0440
            optional: true
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 10Gi

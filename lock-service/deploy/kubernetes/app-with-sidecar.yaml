# An app of which one pod is active, with the election in a sidecar. Each pod asks its sidecar whether it leads, and works
# only then. It runs once the sidecar's image names your registry. Then replace the app's image, port
# and health check by yours.
apiVersion: v1
kind: ConfigMap
metadata:
  name: app
  labels:
    app.kubernetes.io/name: app
data:
  server.js: |
    const http = require("node:http");

    const server = http.createServer((request, response) => {
      response.end(`${process.env.HOSTNAME}\n`);
    });
    server.listen(8080);

    async function workIfLeader() {
      const response = await fetch("http://127.0.0.1:4040/is-leader");
      const { token } = await response.json();
      if (response.ok) {
        console.log(`${process.env.HOSTNAME} works, with the fencing token ${token}`);
      }
    }
    setInterval(() => workIfLeader().catch(console.error), 1000);

    process.on("SIGTERM", () => process.exit(0));
---
# Its name leads to the addresses of all pods, for a load balancer that looks for the leader: leader-service.yaml.
apiVersion: v1
kind: Service
metadata:
  name: app
  labels:
    app.kubernetes.io/name: app
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: app
  ports:
    - name: http
      port: 8080
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
  labels:
    app.kubernetes.io/name: app
spec:
  replicas: 2
  # HAProxy must know a new pod before a rollout makes it the leader, and DNS responses are often cached for 30 s.
  minReadySeconds: 35
  selector:
    matchLabels:
      app.kubernetes.io/name: app
  template:
    metadata:
      labels:
        app.kubernetes.io/name: app
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # An init container that always restarts: it starts before the app and stops after it (Kubernetes 1.29 or later).
      initContainers:
        - name: palisade
          image: palisade:0.8.0
          restartPolicy: Always
          command: [palisade]
          args:
            - sidecar
            - --id=$(POD_NAME)
            # For an IPv6 address, write [$(POD_IP)]:8080.
            - --value=$(POD_IP):8080
            - --election=app/leader
            - --http=[::]:4040
            # If a leader is killed, the next one leads after at most this and a second.
            - --ttl=10s
            # The sidecar resigns --stop-time after the health check has failed twice, even if the app is still running. So an app
            # that closes its port to drain must stop the leader's work first, or needs a --stop-time that covers the drain.
            - --stop-time=1s
            - --health-url=http://127.0.0.1:8080/healthz
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: PALISADE_ENDPOINTS
              value: https://palisade-0.palisade.svc.cluster.local:7101,https://palisade-1.palisade.svc.cluster.local:7101,https://palisade-2.palisade.svc.cluster.local:7101
            - name: PALISADE_CA
              value: /etc/palisade/client/ca.crt
            - name: PALISADE_TOKEN_FILE
              value: /etc/palisade/client/app.token
          ports:
            - name: election
              containerPort: 4040
          # `/` needs the cluster, so a rollout with wrong endpoints or credentials stops at its first pod.
          startupProbe:
            httpGet: {path: /, port: election}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 30
          # `/healthz` does not, so a running pod stays up through an outage.
          livenessProbe:
            httpGet: {path: /healthz, port: election}
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            requests: {cpu: 20m, memory: 32Mi}
            limits: {memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: palisade, mountPath: /etc/palisade/client, readOnly: true}
      containers:
        - name: app
          image: node:26-slim
          command: [node, /app/server.js]
          ports:
            - name: http
              containerPort: 8080
          # Not `/is-leader`: only one pod would be ready, and no rollout would end.
          readinessProbe:
            httpGet: {path: /healthz, port: http}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: app, mountPath: /app, readOnly: true}
      volumes:
        - name: app
          configMap: {name: app}
        - name: palisade
          secret: {secretName: palisade-client, defaultMode: 0440}

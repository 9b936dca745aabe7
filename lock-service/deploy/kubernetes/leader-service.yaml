# The Service app-leader reaches the leader of app-with-sidecar.yaml, through HAProxy. If the app is not in the namespace
# `default`, change the last line of haproxy.cfg.
apiVersion: v1
kind: ConfigMap
metadata:
  name: app-leader
  labels:
    app.kubernetes.io/name: app-leader
data:
  haproxy.cfg: |
    resolvers default
        parse-resolv-conf
        # The default of 512 bytes has room for fewer than 30 pods.
        accepted_payload_size 8192
        # While DNS fails, keep the pods that are known. By default, HAProxy drops them all after 30 s.
        hold timeout 24h
        hold refused 24h
        hold other 24h
        # This response can also be true, and then other apps get the addresses of the pods.
        hold nx 5m
    listen app
        bind :8080
        # HAProxy would exit on a kernel without IPv6.
    .if defined(HAS_IPV6)
        bind :::8080 v6only
    .endif
        mode http
        timeout connect 1s
        timeout client 30s
        timeout server 30s
        option httpchk GET /is-leader
        default-server check port 4040 inter 1s fall 1 rise 1 on-marked-down shutdown-sessions
        # A new server counts as up until its first check. So stay with one server until it fails a check.
        stick-table type integer size 1
        stick on int(1)
        # Further pods get no traffic, even as the leader. Unused slots cost next to nothing.
        server-template pod 250 app.default.svc.cluster.local:8080 resolvers default init-addr none
---
apiVersion: v1
kind: Service
metadata:
  name: app-leader
  labels:
    app.kubernetes.io/name: app-leader
spec:
  selector:
    app.kubernetes.io/name: app-leader
  ports:
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app-leader
  labels:
    app.kubernetes.io/name: app-leader
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: app-leader
  template:
    metadata:
      labels:
        app.kubernetes.io/name: app-leader
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: haproxy
          image: haproxy:2.6
          command: [sh, -c]
          # Without -n, HAProxy sizes its memory by the container's file descriptor limit, which can be huge.
          args:
            - |
              if grep -qs . /proc/net/if_inet6; then export HAS_IPV6=1; fi
              exec haproxy -db -n 400 -f /etc/haproxy/haproxy.cfg
          ports:
            - name: http
              containerPort: 8080
          # The delay lets HAProxy check every pod before it gets traffic.
          readinessProbe:
            tcpSocket: {port: http}
            initialDelaySeconds: 5
            periodSeconds: 2
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: configuration, mountPath: /etc/haproxy, readOnly: true}
      volumes:
        - name: configuration
          configMap: {name: app-leader}

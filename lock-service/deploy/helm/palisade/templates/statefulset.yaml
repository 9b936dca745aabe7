{{- $name := include "palisade.name" . -}}
{{- $domain := include "palisade.domain" . -}}
{{- $stopWait := include "palisade.stopWait" . | int -}}
{{- $isAlone := eq (int .Values.replicaCount) 1 -}}
{{- /* A single node also names three peers. If its volume is lost, it then waits for a backup as three nodes do. */ -}}
{{- $initialPeers := ternary 3 (min .Values.replicaCount 3 | int) $isAlone -}}
{{- $settings := deepCopy (.Values.settings | default dict) -}}
{{- with $issuer := .Values.kubernetesIssuer -}}
  {{- range $setting, $file := dict "PALISADE_ISSUER_CA" "ca.crt" "PALISADE_ISSUER_TOKEN_FILE" "token" -}}
    {{- $own := printf "%s=/var/run/secrets/kubernetes.io/serviceaccount/%s" $issuer $file -}}
    {{- $_ := set $settings $setting (list $own (get $settings $setting) | compact | join ",") -}}
  {{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  # For five nodes, change this: new pods join. Before you reduce it, run `palisade members remove` for the pods that go;
  # afterwards, delete their volume claims.
  replicas: {{ .Values.replicaCount }}
  # Start all pods at once: a node is not ready before it has found the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "palisade.selector" . | nindent 6 }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        {{- include "palisade.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # After the wait in `preStop`, a stop has 30 s to hand the leadership over, let requests end, and close the log.
      terminationGracePeriodSeconds: {{ add $stopWait 30 }}
      automountServiceAccountToken: {{ not (empty .Values.kubernetesIssuer) }}
      # Kubernetes's own variables for services would also begin with PALISADE_.
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- include "palisade.podSecurityContext" . | nindent 8 }}
      affinity:
        podAntiAffinity:
        {{- if eq (include "palisade.antiAffinity" .) "required" }}
          # Each pod waits for a machine of its own. The chart's value antiAffinity=preferred allows fewer machines.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "palisade.selector" . | nindent 18 }}
        {{- else }}
          # Each pod on a machine of its own, if there are enough.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "palisade.selector" . | nindent 20 }}
        {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "palisade.selector" . | nindent 14 }}
      containers:
        - name: palisaded
          image: {{ include "palisade.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # The first pods begin the cluster. Those that are added later join it.
          command: [sh, -c]
          args:
            - |
              {{- if include "palisade.limitsBootstrap" . }}
              if [ -n "$RELEASE_UNTIL" ] && [ "$(date -d "$RELEASE_UNTIL" +%s)" -lt "$(date -d "$PALISADE_BOOTSTRAP_UNTIL" +%s)" ]; then
                  PALISADE_BOOTSTRAP_UNTIL=$RELEASE_UNTIL
              fi
              {{- end }}
              if [ "${POD_NAME##*-}" -ge {{ min .Values.replicaCount 3 }} ]; then
                  export PALISADE_JOIN="$PALISADE_INITIAL_PEERS"
                  unset PALISADE_INITIAL_PEERS PALISADE_BOOTSTRAP_UNTIL
              {{- if $isAlone }}
              elif [ ! -d "$PALISADE_DATA_DIR/log" ] && [ "$(date +%s)" -lt "$(date -d "$PALISADE_BOOTSTRAP_UNTIL" +%s)" ]; then
                  # `init` changes nothing if the volume belongs to a cluster.
                  env -u PALISADE_INITIAL_PEERS -u PALISADE_BOOTSTRAP_UNTIL palisaded init
              {{- end }}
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
              value: $(POD_NAME).{{ $domain }}:7101
            - name: PALISADE_ADVERTISE_PEER
              value: $(POD_NAME).{{ $domain }}:7201
            # The pods can begin a cluster only until the time in the secret, a day after make-secrets. Later, a pod without
            # data joins the others, and if all volumes are empty, the pods wait for them or for a backup.
            - name: PALISADE_BOOTSTRAP_UNTIL
              valueFrom:
                secretKeyRef: {name: {{ include "palisade.tokens" . }}, key: bootstrap-until}
            {{- if include "palisade.limitsBootstrap" . }}
            # The earlier of the two times counts.
            - name: RELEASE_UNTIL
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-bootstrap, key: until}
            {{- end }}
            - name: PALISADE_INITIAL_PEERS
              value: {{ range $i := until $initialPeers }}{{ if $i }},{{ end }}{{ $name }}-{{ $i }}.{{ $domain }}:7201{{ end }}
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
            {{- if and (.Values.redis).enabled (not (.Values.settings).PALISADE_LISTEN_REDIS) }}
            - name: PALISADE_LISTEN_REDIS
              value: "[::]:7301"
            {{- end }}
            {{- range $setting, $value := $settings }}
            - name: {{ $setting }}
              value: {{ include "palisade.text" $value | quote }}
            {{- end }}
          ports:
            - name: http
              containerPort: 7101
            - name: peer
              containerPort: 7201
            {{- with include "palisade.redisPort" . }}
            - name: redis
              containerPort: {{ . }}
            {{- end }}
          {{- if $stopWait }}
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
                    export PALISADE_ENDPOINTS={{ range $i := until 3 }}{{ if $i }},{{ end }}https://{{ $name }}-{{ $i }}.{{ $domain }}:7101{{ end }}
                    end=$(($(date +%s) + {{ $stopWait }}))
                    while true; do
                        said=$(palisade members may-stop "$POD_NAME" --wait 3s 2>&1)
                        status=$?
                        echo "preStop: $said" >/proc/1/fd/2
                        # 75 means no. Do not wait if nobody can be asked, as when an uninstall has deleted the services.
                        [ $status -eq 75 ] && [ "$(date +%s)" -lt $end ] || exit $status
                        sleep 1
                    done
          {{- end }}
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
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "palisade.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/palisade}
            - {name: peer-tls, mountPath: /etc/palisade/peer, readOnly: true}
            - {name: http-tls, mountPath: /etc/palisade/http, readOnly: true}
            - {name: auth, mountPath: /etc/palisade/auth, readOnly: true}
            {{- if $stopWait }}
            - {name: stop-token, mountPath: /etc/palisade/stop, readOnly: true}
            {{- end }}
      # Update a secret to replace its files.
      volumes:
        - name: peer-tls
          secret: {secretName: {{ include "palisade.peerTls" . }}, defaultMode: 0440}
        - name: http-tls
          secret: {secretName: {{ include "palisade.httpTls" . }}, defaultMode: 0440}
        - name: auth
          secret: {secretName: {{ include "palisade.tokens" . }}, defaultMode: 0440}
        {{- if $stopWait }}
        # Without this secret, pods start, and stop without waiting.
        - name: stop-token
          secret:
            secretName: {{ ((.Values.safeStop).tokenSecret).name | default (printf "%s-prometheus" $name) }}
            items: [{key: {{ ((.Values.safeStop).tokenSecret).key | default "token" }}, path: token}]
            defaultMode: 0440
            optional: true
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes:
          {{- toYaml .Values.persistence.accessModes | nindent 10 }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}

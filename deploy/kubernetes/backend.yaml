# From `lnnode render kubernetes`. One backend leads; the lease is in PostgreSQL, which you provide.
# backend.env sets LNNODE_DATABASE, LNNODE_BITCOIND__USER and LNNODE_BITCOIND__PASSWORD.
# For a new seed, and only then, also note its birthday. Otherwise the wallet first scans the chain from far back:
#   openssl rand -hex 32 > seed && echo "LNNODE_WALLET__BIRTHDAY_S=$(date +%s)" >> backend.env
# Create these first:
#   lnnode certs init --shared --dir tls
#   kubectl create secret generic lnnode-seed --from-file=seed
#   kubectl create secret generic lnnode-tls --from-file=tls/shared.pem --from-file=tls/shared.key
#   kubectl create secret generic lnnode-postgres-ca --from-file=ca.crt
#   kubectl create secret generic lnnode-backend --from-env-file=backend.env
# The API is not on the network, so a standby refuses commands: try each pod. For a public node:
#   for n in 0 1; do kubectl exec lnnode-backend-$n -- lnnode config set announce_addresses HOST:9735 && break; done
apiVersion: v1
kind: ConfigMap
metadata: {name: lnnode-backend}
data:
  backend.yaml: |
    file_id: rendered
    network: signet
    link: 0.0.0.0:9736
    admin: 0.0.0.0:9740
    tls: {certificate: /tls/shared.pem, key: /tls/shared.key, authority: /tls/shared.pem}
    bitcoind: {url: "http://bitcoind:38332", zmq: "tcp://bitcoind:28332"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: lnnode-backend}
spec:
  serviceName: lnnode-backends
  replicas: 2
  # An update replaces one pod at a time, and gives each this long to fail before it takes the next.
  minReadySeconds: 30
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: lnnode-backend}}
  template:
    metadata: {labels: {app: lnnode-backend}}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false  # their variables would begin with LNNODE_
      securityContext:
        runAsNonRoot: true
        runAsUser: 9735
        fsGroup: 9735
        fsGroupChangePolicy: OnRootMismatch  # or each start would open the seed to the group
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: lnnode-backend}}}
      initContainers:
        # Secrets are mounted readable to the group, and the node refuses such a key.
        - name: seed
          image: "localhost/lnnode"
          imagePullPolicy: Never
          command:
            - sh
            - -ec
            - |
              test -f /var/lib/lnnode/seed || install -m 600 /secret/seed /var/lib/lnnode/seed
              install -m 600 /secret-tls/* /tls
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: secret-tls, mountPath: /secret-tls, readOnly: true}
            - {name: tls, mountPath: /tls}
            - {name: data, mountPath: /var/lib/lnnode}
      containers:
        - name: backend
          image: "localhost/lnnode"
          imagePullPolicy: Never
          args: [backend, --standby, /etc/lnnode/backend.yaml]
          envFrom: [{secretRef: {name: lnnode-backend}}]
          env:
            - {name: PGSSLMODE, value: verify-full}
            - {name: PGSSLROOTCERT, value: /postgres-ca/ca.crt}
          ports: [{name: link, containerPort: 9736}, {name: admin, containerPort: 9740}]
          livenessProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 5, failureThreshold: 6}
          startupProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 5, failureThreshold: 60}
          # Not /readyz: a standby never passes it, so a rolling update would stop there. Frontends find the leader themselves.
          readinessProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 2, failureThreshold: 3}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: config, mountPath: /etc/lnnode, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: postgres-ca, mountPath: /postgres-ca, readOnly: true}
            - {name: data, mountPath: /var/lib/lnnode}
      volumes:
        - {name: config, configMap: {name: lnnode-backend}}
        - {name: secret-tls, secret: {secretName: lnnode-tls, defaultMode: 288}}  # 0440
        - {name: tls, emptyDir: {medium: Memory}}
        - {name: secret, secret: {secretName: lnnode-seed, defaultMode: 288}}
        - {name: postgres-ca, secret: {secretName: lnnode-postgres-ca}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
# Names for the pods, ready or not.
apiVersion: v1
kind: Service
metadata: {name: lnnode-backends}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: lnnode-backend}
  ports: [{name: link, port: 9736, targetPort: link}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: lnnode-backend}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: lnnode-backend}}}

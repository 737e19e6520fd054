# From `lnnode render kubernetes`. Frontends hold no state and no key, so scale them freely. One that stops first leaves
# the Service (preStop waits for that), then moves its peers away over drain_s.
apiVersion: v1
kind: ConfigMap
metadata: {name: lnnode-frontend}
data:
  frontend.yaml: |
    listen: 0.0.0.0:9735
    backend:
      - lnnode-backend-0.lnnode-backends:9736
      - lnnode-backend-1.lnnode-backends:9736
    admin: 0.0.0.0:9740
    drain_s: 60
    tls: {certificate: /tls/shared.pem, key: /tls/shared.key, authority: /tls/shared.pem}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: lnnode-frontend}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxUnavailable: 1, maxSurge: 1}}
  selector: {matchLabels: {app: lnnode-frontend}}
  template:
    metadata: {labels: {app: lnnode-frontend}}
    spec:
      terminationGracePeriodSeconds: 90
      securityContext: {runAsNonRoot: true, runAsUser: 9735, fsGroup: 9735, seccompProfile: {type: RuntimeDefault}}
      automountServiceAccountToken: false
      enableServiceLinks: false  # their variables would begin with LNNODE_
      initContainers:
        # Secrets are mounted readable to the group, and the node refuses such a key.
        - name: tls
          image: "localhost/lnnode"
          imagePullPolicy: Never
          command: [sh, -ec, install -m 600 /secret-tls/* /tls]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: secret-tls, mountPath: /secret-tls, readOnly: true}
            - {name: tls, mountPath: /tls}
      containers:
        - name: frontend
          image: "localhost/lnnode"
          imagePullPolicy: Never
          args: [frontend, /etc/lnnode/frontend.yaml]
          env: [{name: LNNODE_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          ports: [{name: peers, containerPort: 9735}, {name: admin, containerPort: 9740}]
          livenessProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 1, failureThreshold: 2}
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: config, mountPath: /etc/lnnode, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - {name: config, configMap: {name: lnnode-frontend}}
        - {name: secret-tls, secret: {secretName: lnnode-tls, defaultMode: 288}}  # 0440
        - {name: tls, emptyDir: {medium: Memory}}
---
apiVersion: v1
kind: Service
metadata: {name: lightning}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local  # keeps the peer's source address
  selector: {app: lnnode-frontend}
  ports: [{name: peers, port: 9735, targetPort: peers}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: lnnode-frontend}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: lnnode-frontend}}}
---
# Only frontends reach the link, only monitoring the admin port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: lnnode-backend}
spec:
  podSelector: {matchLabels: {app: lnnode-backend}}
  policyTypes: [Ingress]
  ingress:
    - {from: [{podSelector: {matchLabels: {app: lnnode-frontend}}}], ports: [{port: 9736}]}
    - {from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}], ports: [{port: 9740}]}

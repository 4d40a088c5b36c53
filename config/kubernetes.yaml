# Three Wiber nodes: see docs/kubernetes.md. This file has not run on a real cluster.
apiVersion: v1
kind: ConfigMap
metadata: { name: wiber }
data:
  cluster.yaml: |
    limits: { max_ended_jobs: 1000000 }
    nodes:
      - { id: wiber-0, host: wiber-0.wiber-nodes, listen: 0.0.0.0, port: 9101, nats: 4222 }
      - { id: wiber-1, host: wiber-1.wiber-nodes, listen: 0.0.0.0, port: 9101, nats: 4222 }
      - { id: wiber-2, host: wiber-2.wiber-nodes, listen: 0.0.0.0, port: 9101, nats: 4222 }
    aliases: [wiber]
---
# Gives each pod its name.
apiVersion: v1
kind: Service
metadata: { name: wiber-nodes }
spec:
  clusterIP: None
  # No node is ready before the nodes have found each other.
  publishNotReadyAddresses: true
  selector: { app: wiber }
  ports: [{ name: admin, port: 9201 }]
---
# Leads clients to a ready node.
apiVersion: v1
kind: Service
metadata: { name: wiber }
spec:
  selector: { app: wiber }
  ports: [{ name: client, port: 9101 }, { name: admin, port: 9201 }, { name: nats, port: 4222 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: wiber }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: wiber } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: wiber }
spec:
  serviceName: wiber-nodes
  replicas: 3
  # The default would wait for the first pod, which cannot be ready alone. Updates still go one by one.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: wiber } }
  template:
    metadata: { labels: { app: wiber } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Together with that of the container, this passes the Pod Security Standard `restricted`.
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: wiber } }
      containers:
        - name: node
          image: wiber
          imagePullPolicy: IfNotPresent
          command: [wiber-node, --id-from-host, --config, /etc/wiber/cluster.yaml, --data-root, /var/lib/wiber]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          # A node at all its limits. docs/kubernetes.md#memory has smaller sizes.
          resources: { requests: { cpu: 250m, memory: 5Gi } }
          # A node answers this at once, also while it reads its log or has no majority.
          livenessProbe: { httpGet: { path: /healthz, port: 9201 }, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /readyz, port: 9201 }, timeoutSeconds: 6, periodSeconds: 2 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/wiber }
            # With `subPath`, the pod would not see changes.
            - { name: config, mountPath: /etc/wiber }
            - { name: certs, mountPath: /etc/wiber-certs }
      volumes:
        - { name: config, configMap: { name: wiber } }
        - { name: certs, secret: { secretName: wiber-certs, optional: true } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }

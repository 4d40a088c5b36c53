# Three Wiber nodes and their backup: see docs/operate/kubernetes.md. This file has not run on a real cluster.
# kubernetes-app.yaml adds the port for applications' users (--app-port).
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
    # The nodes sign and renew their own certificates. The CA and the passwords are in the Secret `wiber-certs`.
    tls: { dir: /etc/wiber-certs, automatic: true }
    users:
      - { name: admin, publish: [">"], subscribe: [">"], manage: [">"] }
      - { name: gateway, publish: [">"], subscribe: [">"], manage: [">"] }
      - { name: metrics, monitor: true }
---
# The Job below may create a Secret, but not read or change one.
apiVersion: v1
kind: ServiceAccount
metadata: { name: wiber-certs }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: wiber-certs }
rules: [{ apiGroups: [""], resources: [secrets], verbs: [create] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: wiber-certs }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: wiber-certs }
subjects: [{ kind: ServiceAccount, name: wiber-certs }]
---
# Makes the Secret `wiber-certs`, unless it exists. The other pods wait for it.
apiVersion: batch/v1
kind: Job
metadata: { name: wiber-certs }
spec:
  # A Job cannot be changed, so it must be gone before this file is applied with another image.
  ttlSecondsAfterFinished: 0
  template:
    metadata: { labels: { app: wiber-certs } }
    spec:
      restartPolicy: OnFailure
      serviceAccountName: wiber-certs
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 65532
      containers:
        - name: certs
          image: wiber
          imagePullPolicy: IfNotPresent
          command: [wiber, certs, --config, /etc/wiber/cluster.yaml, --kubernetes-secret, wiber-certs]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources: { requests: { cpu: 50m, memory: 64Mi } }
          volumeMounts:
            - { name: config, mountPath: /etc/wiber }
            - { name: certs, mountPath: /etc/wiber-certs }
      volumes:
        - { name: config, configMap: { name: wiber } }
        - { name: certs, emptyDir: { medium: Memory } }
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
      # Two nodes on one machine would be a majority. With fewer than three machines, a pod stays pending.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: wiber } } }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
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
          # A node at all its limits. docs/operate/kubernetes.md#memory has smaller sizes.
          resources: { requests: { cpu: 250m, memory: 6Gi } }
          # A node answers this at once, also while it reads its log or has no majority.
          livenessProbe: { httpGet: { path: /healthz, port: 9201 }, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /readyz, port: 9201 }, timeoutSeconds: 6, periodSeconds: 2 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/wiber }
            # With `subPath`, the pod would not see changes.
            - { name: config, mountPath: /etc/wiber }
            - { name: certs, mountPath: /etc/wiber-certs }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: config, configMap: { name: wiber } }
        - { name: certs, secret: { secretName: wiber-certs, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
# A backup in a bucket needs no volume, and also survives the loss of this Kubernetes cluster.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: wiber-backup }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 100Gi } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: wiber-backup }
spec:
  replicas: 1
  # A place has only one writer.
  strategy: { type: Recreate }
  selector: { matchLabels: { app: wiber-backup } }
  template:
    metadata: { labels: { app: wiber-backup } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: backup
          image: wiber
          imagePullPolicy: IfNotPresent
          # The place can be s3://bucket/prefix. After a restore, name a new one.
          command: [wiber, backup, --follow, /var/lib/wiber-backup/1, --keep, 7d]
          # The variables of S3.
          envFrom: [{ secretRef: { name: wiber-backup, optional: true } }]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources: { requests: { cpu: 50m, memory: 256Mi } }
          volumeMounts:
            - { name: backup, mountPath: /var/lib/wiber-backup }
            - { name: config, mountPath: /etc/wiber }
            - { name: login, mountPath: /etc/wiber-certs }
            # `wiber restore --topic` keeps the topic's records here.
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: backup, persistentVolumeClaim: { claimName: wiber-backup } }
        - { name: config, configMap: { name: wiber } }
        - name: login
          secret:
            secretName: wiber-certs
            defaultMode: 0440
            items: [{ key: ca.pem, path: ca.pem }, { key: user-admin.password, path: user-admin.password }]
        - { name: tmp, emptyDir: {} }

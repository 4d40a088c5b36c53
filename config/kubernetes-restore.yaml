# Restores the backup onto the volume of one node: see docs/operate/kubernetes.md#restore. This file has not run on a
# real cluster.
apiVersion: batch/v1
kind: Job
metadata: { name: wiber-restore }
spec:
  backoffLimit: 0
  template:
    metadata: { labels: { app: wiber-restore } }
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: restore
          image: wiber
          imagePullPolicy: IfNotPresent
          # For an earlier moment, add: --at, "2026-11-27 14:38:30"
          command: [wiber, restore, /var/lib/wiber-backup/1, --replace]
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
            - { name: data, mountPath: /var/lib/wiber }
      volumes:
        - { name: backup, persistentVolumeClaim: { claimName: wiber-backup } }
        - { name: config, configMap: { name: wiber } }
        # The command first asks whether a node still runs.
        - name: login
          secret:
            secretName: wiber-certs
            defaultMode: 0440
            items: [{ key: ca.pem, path: ca.pem }, { key: user-admin.password, path: user-admin.password }]
        # Any node's volume will do, also an empty one.
        - { name: data, persistentVolumeClaim: { claimName: data-wiber-0 } }

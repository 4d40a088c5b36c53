# Adds two gateways with the port for applications' users to kubernetes.yaml: see
# docs/operate/kubernetes.md#the-port-for-users. This file has not run on a real cluster.
apiVersion: apps/v1
kind: Deployment
metadata: { name: wiber-app }
spec:
  replicas: 2
  selector: { matchLabels: { app: wiber-app } }
  template:
    metadata: { labels: { app: wiber-app } }
    spec:
      automountServiceAccountToken: false
      # Otherwise the Service below would set WIBER_APP_PORT to a URL.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: wiber-app } }
      containers:
        - name: gateway
          image: wiber
          imagePullPolicy: IfNotPresent
          command:
            - wiber-gateway
            - --config=/etc/wiber/cluster.yaml
            - --data-root=/var/lib/wiber
            - --log-format=json
            - --app-port=8000
            - --app-secret-file=/etc/wiber-app/app.secret
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources: { requests: { cpu: 250m, memory: 1Gi } }
          # Do not use this path for liveness: it fails while the nodes have no majority.
          readinessProbe: { httpGet: { path: /healthz, port: 8000 }, timeoutSeconds: 6, periodSeconds: 5 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/wiber }
            - { name: config, mountPath: /etc/wiber }
            - { name: login, mountPath: /etc/wiber-certs }
            - { name: secret, mountPath: /etc/wiber-app }
            # All gateways accept this token from Prometheus.
            - { name: secret, mountPath: /var/lib/wiber/look.token, subPath: look.token }
      volumes:
        - { name: data, emptyDir: {} }
        - { name: config, configMap: { name: wiber } }
        - name: login
          secret:
            secretName: wiber-certs
            defaultMode: 0440
            items: [{ key: ca.pem, path: ca.pem }, { key: user-gateway.password, path: user-gateway.password }]
        # No pod starts before you have created this Secret.
        - { name: secret, secret: { secretName: wiber-app, defaultMode: 0440 } }
---
# Point your ingress at this Service. It leaves out the dashboard's port.
apiVersion: v1
kind: Service
metadata: { name: wiber-app }
spec:
  selector: { app: wiber-app }
  ports: [{ name: app, port: 8000 }]

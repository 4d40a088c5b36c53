# Adds a gateway with the port for applications' users to compose.yaml: see
# docs/operate/kubernetes.md#the-port-for-users. This file has not run under Compose itself.
services:
  gateway:
    image: wiber
    pull_policy: never
    command:
      - wiber-gateway
      - --config=/etc/wiber/cluster.yaml
      - --data-root=/var/lib/wiber
      - --app-port=8000
      - --app-secret-file=/run/secrets/app.secret
    configs: [{ source: cluster, target: /etc/wiber/cluster.yaml }]
    secrets: [app.secret]
    volumes: ["gateway:/var/lib/wiber", "certs:/var/lib/wiber-certs:ro"]
    depends_on: { certs: { condition: service_completed_successfully } }
    # Only this machine reaches the ports. nginx-app.conf publishes 8000 with TLS. 8080 has the dashboard and the metrics.
    ports: ["127.0.0.1:8000:8000", "127.0.0.1:8080:8080"]
    ulimits: { nofile: 65536 }
    restart: unless-stopped

volumes: { gateway: {} }

secrets:
  app.secret: { file: "${APP_SECRET_FILE:?name the file with the secret that signs the tokens}" }

# Three Wiber nodes: see docs/operate/kubernetes.md#compose. This file has not run under Compose itself.
# compose-app.yaml adds the port for applications' users (--app-port).
name: wiber

x-node: &node
  image: wiber
  pull_policy: never
  command: [wiber-node, --id-from-host, --config, /etc/wiber/cluster.yaml, --data-root, /var/lib/wiber]
  configs: [{ source: cluster, target: /etc/wiber/cluster.yaml }]
  restart: unless-stopped
  depends_on: { certs: { condition: service_completed_successfully } }
  healthcheck:
    test:
      - CMD
      - wiber
      - status
      - --addr=127.0.0.1:9101
      - --tls-ca=/var/lib/wiber-certs/ca.pem
      - --user=metrics
      - --password-file=/var/lib/wiber-certs/user-metrics.password
    interval: 5s
    timeout: 10s
    start_period: 1m

# No node may wait for the health of another one, because none is healthy alone.
services:
  # Makes the CA and the passwords that are missing.
  certs:
    image: wiber
    pull_policy: never
    command: [wiber, certs, --config, /etc/wiber/cluster.yaml]
    configs: [{ source: cluster, target: /etc/wiber/cluster.yaml }]
    volumes: ["certs:/var/lib/wiber-certs"]
    network_mode: none
  n1:
    <<: *node
    hostname: n1
    volumes: ["n1:/var/lib/wiber", "certs:/var/lib/wiber-certs:ro"]
    ports: ["127.0.0.1:9101:9101", "127.0.0.1:4222:4222"]
  n2:
    <<: *node
    hostname: n2
    volumes: ["n2:/var/lib/wiber", "certs:/var/lib/wiber-certs:ro"]
    ports: ["127.0.0.1:9102:9101", "127.0.0.1:4223:4222"]
  n3:
    <<: *node
    hostname: n3
    volumes: ["n3:/var/lib/wiber", "certs:/var/lib/wiber-certs:ro"]
    ports: ["127.0.0.1:9103:9101", "127.0.0.1:4224:4222"]

volumes: { certs: {}, n1: {}, n2: {}, n3: {} }

configs:
  cluster:
    content: |
      nodes:
        - { id: n1, host: n1, listen: 0.0.0.0, port: 9101, nats: 4222 }
        - { id: n2, host: n2, listen: 0.0.0.0, port: 9101, nats: 4222 }
        - { id: n3, host: n3, listen: 0.0.0.0, port: 9101, nats: 4222 }
      # The nodes sign and renew their own certificates. The passwords are files of the volume `certs`.
      tls: { dir: /var/lib/wiber-certs, automatic: true }
      users:
        - { name: admin, publish: [">"], subscribe: [">"], manage: [">"] }
        - { name: gateway, publish: [">"], subscribe: [">"], manage: [">"] }
        - { name: metrics, monitor: true }

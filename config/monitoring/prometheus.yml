# Prometheus for the cluster of cluster.yaml and its gateway. See docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

# The alerts and the dashboard expect one job for each cluster, and job names that start with "wiber".
scrape_configs:
  - job_name: wiber
    static_configs:
      - targets: ["127.0.0.1:9201", "127.0.0.1:9202", "127.0.0.1:9203"]

  - job_name: wiber-gateway
    metrics_path: /api/metrics
    # A gateway with a login or a port for users needs this line.
    # authorization: { credentials_file: look.token }
    static_configs:
      - targets: ["127.0.0.1:8080"]

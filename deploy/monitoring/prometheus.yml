# An example Prometheus configuration for one Tidewater cluster. The targets are the HTTP ports of `tidewater dev`.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  # Use one job per cluster, with a name that starts with "tidewater".
  - job_name: tidewater
    static_configs:
      - targets: ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"]

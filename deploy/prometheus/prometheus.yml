# From `lnnode render prometheus`.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
alerting:
  alertmanagers:
    - static_configs: [{targets: ["localhost:9093"]}]
scrape_configs:
  - job_name: lnnode-frontend
    static_configs: [{targets: ["10.0.0.11:9740", "10.0.0.12:9740"]}]
  - job_name: lnnode-backend
    static_configs: [{targets: ["10.0.0.21:9740", "10.0.0.22:9740"]}]
  - job_name: haproxy
    static_configs: [{targets: ["10.0.0.5:8404"]}]

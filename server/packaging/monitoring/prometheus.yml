# How Prometheus reads the members' metrics; merge it into your own configuration.
scrape_configs:
  - job_name: holdfast
    authorization:
      # Holds the value of metrics-token. Not that of admin-token, which can run every command.
      credentials_file: /etc/prometheus/holdfast-token
    static_configs:
      - targets: ["a:9121", "b:9121", "c:9121"]

rule_files:
  - alerts.yml

# How Prometheus reads the members' metrics; merge it into your own configuration.
scrape_configs:
  - job_name: holdfast
    # For nodes with TLS, such as those of --new-cluster:
    # scheme: https
    # tls_config: {ca_file: /etc/prometheus/holdfast-ca.pem}
    authorization:
      # Holds the value of metrics-token. Not that of admin-token, which can run every command.
      credentials_file: /etc/prometheus/holdfast-token
    static_configs:
      - targets: ["a:9121", "b:9121", "c:9121"]

rule_files:
  - alerts.yml

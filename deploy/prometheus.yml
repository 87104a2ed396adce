# Scrapes the three nodes that tumen.toml describes.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: tumen
    scrape_interval: 15s
    scheme: https
    tls_config: { ca_file: /etc/tumen/ca.crt }
    authorization: { credentials_file: /etc/tumen/read-token }
    static_configs:
      - targets: ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"]

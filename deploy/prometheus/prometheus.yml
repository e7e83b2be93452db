# Scrapes the three brokers of deploy/broker.toml, once they have an HTTP port with a certificate.
# See docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job for each fabric, with all its brokers.
  - job_name: activebroker
    scheme: https
    authorization:
      # The fabric's key, or a token with the role admin on '*'.
      credentials_file: activebroker.token
    static_configs:
      - targets: ["10.0.0.5:7480", "10.0.0.6:7480", "10.0.0.7:7480"]

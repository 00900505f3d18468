# Scrapes peerage's metrics. Scrape every node, because each reports its own view of the others.
#
# The token needs the privilege dc.audit on /. On any member, run:
#
#   peerage user add prometheus
#   peerage grant add --to user:prometheus --role Auditor --path /
#   peerage token create prometheus --user prometheus --scope read --ttl 0 |
#     install -o prometheus -m 600 /dev/stdin /etc/prometheus/peerage.token
#
# grafana.json is a dashboard for these metrics.
# `peerage_members_failed > 0` and `peerage_notices > 0` are good first alerts.
scrape_configs:
  - job_name: peerage
    scheme: https
    authorization:
      credentials_file: /etc/prometheus/peerage.token
    tls_config:
      # Each node has a self-signed certificate by default. If yours are signed by a CA, set ca_file
      # instead: without verification, the token is sent to whoever responds at the address.
      insecure_skip_verify: true
    static_configs:
      - targets:
          - pve-1.example.org:4748
          - pve-2.example.org:4748

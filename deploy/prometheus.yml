# Scrapes peerage's metrics. Scrape every node, because each reports its own view of the others.
#
# The token needs the privilege dc.audit on /. On any member, run:
#
#   peerage user add prometheus
#   peerage grant add --to user:prometheus --role Auditor --path /
#   peerage token create prometheus --user prometheus --scope read --ttl 0 |
#     install -o prometheus -m 600 /dev/stdin /etc/prometheus/peerage.token
#
# grafana.json is a dashboard for these metrics, and alerts.yml has alert rules.
rule_files:
  - /usr/share/doc/peerage/alerts.yml
scrape_configs:
  - job_name: peerage
    scheme: https
    authorization:
      credentials_file: /etc/prometheus/peerage.token
    tls_config:
      # From `peerage ca export`, after `peerage ca init`. Leave it out if a public CA signs the nodes'
      # certificates. Without verification, the token would go to whoever responds at the address.
      ca_file: /etc/prometheus/peerage-ca.pem
    static_configs:
      - targets:
          - 10.0.0.5:4748
          - 10.0.0.6:4748

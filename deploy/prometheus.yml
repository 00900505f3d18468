# Scrapes the metrics of peerage. Ask every node: each tells how it sees the others.
#
# The token needs the right dc.audit on /. On any member:
#
#   peerage user add prometheus
#   peerage grant add --to user:prometheus --role Auditor --path /
#   peerage token create prometheus --user prometheus --scope read --ttl 0 |
#     install -o prometheus -m 600 /dev/stdin /etc/prometheus/peerage.token
#
# The dashboard grafana.json shows what is scraped;
# `peerage_members_failed > 0` and `peerage_notices > 0` are good first alerts.
scrape_configs:
  - job_name: peerage
    scheme: https
    authorization:
      credentials_file: /etc/prometheus/peerage.token
    tls_config:
      # Each node has made its own certificate. Where yours are signed by an authority, name its file
      # as ca_file instead: the token would otherwise go to whoever answers at the address.
      insecure_skip_verify: true
    static_configs:
      - targets:
          - pve-1.example.org:4748
          - pve-2.example.org:4748

---
# The names of the release files, by package format and processor. The group captures the version.
peerage_file_patterns:
  deb-x86_64: '^peerage_(.+)-\d+_amd64\.deb$'
  deb-aarch64: '^peerage_(.+)-\d+_arm64\.deb$'
  rpm-x86_64: '^peerage-(.+)-\d+\.x86_64\.rpm$'
  rpm-aarch64: '^peerage-(.+)-\d+\.aarch64\.rpm$'

# Each prints `installed VERSION` if the package is installed.
peerage_version_queries:
  deb: [dpkg-query, --show, "--showformat=${db:Status-Status} ${source:Upstream-Version}", peerage]
  rpm: [rpm, --query, "--queryformat=installed %{VERSION}", peerage]

# Prints the agent's status. A host that never had peerage counts as standalone. Fails if a host has data
# but no running agent, because it may be a member.
peerage_status_script: |
  if command -v peerage >/dev/null || [ -e /var/lib/peerage ]; then
    peerage status --json
  else
    echo '{"datacenter": null, "node": {"state": "standalone"}, "notices": []}'
  fi

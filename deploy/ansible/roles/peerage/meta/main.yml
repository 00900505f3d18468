---
galaxy_info:
  author: The peerage authors
  description: Installs peerage, and creates or joins a cluster
  license: Apache-2.0
  min_ansible_version: "2.14"
dependencies: []

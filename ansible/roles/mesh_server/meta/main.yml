---
galaxy_info:
  author: Ironmesh
  description: Ironmesh config server as a systemd service
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions:
        - bookworm
    - name: EL
      versions:
        - "8"
        - "9"
dependencies: []

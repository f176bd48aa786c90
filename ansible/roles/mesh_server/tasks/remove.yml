---
# Detects the kind of installation from the host's files, because this run may not set mesh_package.
- name: Look for the package
  ansible.builtin.stat:
    path: /usr/lib/systemd/system/ironmesh-server.service
  register: mesh_server_package

- name: Look for the server's unit
  ansible.builtin.stat:
    path: "{{ '/usr/lib' if mesh_server_package.stat.exists else '/etc' }}/systemd/system/ironmesh-server.service"
  register: mesh_server_unit

- name: Remove the backup schedule
  ansible.builtin.include_tasks: remove-backup.yml

- name: Stop the server
  ansible.builtin.systemd:
    name: ironmesh-server.service
    state: stopped
    enabled: false
  when: mesh_server_unit.stat.exists

- name: Look for an agent on the same host
  ansible.builtin.stat:
    path: "{{ '/usr/lib' if mesh_server_package.stat.exists else '/etc' }}/systemd/system/ironmesh-agent.service"
  register: mesh_server_agent

- name: Remove the server's files
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: >-
    {{
      ['/etc/systemd/system/ironmesh-server.service', '/etc/sysusers.d/ironmesh-server.conf',
       '/etc/tmpfiles.d/ironmesh-server.conf', '/etc/ironmesh/server.conf', '/etc/ironmesh/server.env',
       mesh_server_vault_credential_file, mesh_server_contexts]
      + (mesh_server_credentials | map('regex_replace', '^', '/etc/ironmesh/') | list)
      + ([] if mesh_server_agent.stat.exists else ['/usr/local/bin/meshctl', '/etc/ironmesh'])
      + [mesh_server_plugin_dir, mesh_server_source_dir, mesh_server_kubernetes_dir]
      + ([mesh_server_state] if mesh_server_purge | bool else [])
      + (['/var/lib/ironmesh'] if mesh_server_purge | bool and not mesh_server_agent.stat.exists else [])
    }}
  notify: Reload systemd

- name: Remove the server's user
  ansible.builtin.user:
    name: ironmesh-server
    state: absent
  when: mesh_server_purge | bool

---
# Detects the kind of installation from the host's files, because this run may not set mesh_package.
- name: Look for the executable
  ansible.builtin.stat:
    path: /usr/local/bin/meshctl
  register: mesh_agent_installed

- name: Look for the package
  ansible.builtin.stat:
    path: /usr/lib/systemd/system/ironmesh-agent.service
  register: mesh_agent_package

# A play that removes all agents ends every service on purpose.
- name: Leave the mesh
  ansible.builtin.command:
    cmd: >-
      meshctl host leave --purge
      {{ '--yes' if mesh_agent_confirm_broken_calls | bool or groups['mesh_agent'] | default([]) is subset(ansible_play_hosts_all) else '' }}
    removes: "{{ '/var/lib/ironmesh/agent/host.json' if mesh_agent_package.stat.exists else '/etc/systemd/system/ironmesh-agent.service' }}"
  environment:
    PATH: "{{ mesh_agent_path }}"
  when: mesh_agent_installed.stat.exists or mesh_agent_package.stat.exists

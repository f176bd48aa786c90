---
# Removes the agents, then the config servers. The CA and the database stay unless you pass -e mesh_server_purge=true.
- name: Remove the agents
  hosts: mesh_agent
  gather_facts: false
  become: true
  serial: "{{ mesh_serial | default(1) }}"
  any_errors_fatal: true
  tasks:
    - name: Remove the agent
      ansible.builtin.include_role:
        name: ironmesh.mesh.mesh_agent
        tasks_from: remove.yml

- name: Remove the config servers
  hosts: mesh_server
  gather_facts: false
  become: true
  tasks:
    - name: Remove the server
      ansible.builtin.include_role:
        name: ironmesh.mesh.mesh_server
        tasks_from: remove.yml

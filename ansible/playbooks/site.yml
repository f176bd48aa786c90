---
# Sets up the whole mesh: config servers, then agents, then resources. A second run changes nothing.
# One server at a time: the first creates the CA that the others copy, and the others keep serving during a restart.
- name: Set up the config servers
  hosts: mesh_server
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  roles:
    - role: ironmesh.mesh.mesh_server

# A rolling update. It stops at the first agent that does not become ready, and leaves the remaining hosts unchanged.
- name: Set up the agents
  hosts: mesh_agent
  gather_facts: false
  become: true
  serial: "{{ mesh_serial | default(1) }}"
  any_errors_fatal: true
  roles:
    - role: ironmesh.mesh.mesh_agent

- name: Configure the mesh
  hosts: mesh_server[0]
  gather_facts: false
  become: true
  tasks:
    - name: Apply the resources
      ansible.builtin.include_role:
        name: ironmesh.mesh.mesh_server
        tasks_from: resources.yml

    - name: Show the operator's context
      ansible.builtin.include_role:
        name: ironmesh.mesh.mesh_server
        tasks_from: context.yml

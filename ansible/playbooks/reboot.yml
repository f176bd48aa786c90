---
# Drains, reboots and returns the agents' hosts in turn. It stops at the first failure, and leaves that host drained.
- name: Reboot the hosts
  hosts: mesh_agent
  gather_facts: false
  become: true
  serial: "{{ mesh_serial | default(1) }}"
  any_errors_fatal: true
  tasks:
    - name: Drain the host
      ansible.builtin.include_role:
        name: ironmesh.mesh.mesh_agent
        tasks_from: drain.yml

    - name: Run the maintenance tasks
      ansible.builtin.include_tasks: "{{ mesh_reboot_tasks }}"
      when: mesh_reboot_tasks is defined

    - name: Reboot the host
      ansible.builtin.reboot:
        reboot_timeout: "{{ mesh_reboot_seconds | default(600) }}"

    # An earlier drain has another reason, which a reboot may not have removed.
    - name: Return the host # noqa: no-handler
      ansible.builtin.include_role:
        name: ironmesh.mesh.mesh_agent
        tasks_from: undrain.yml
      when: mesh_agent_drain is changed

    - name: Report an earlier drain
      ansible.builtin.debug:
        msg: This host was drained before this run, and stays drained. Return it with `meshctl host undrain`.
      when: mesh_agent_drain is not changed and not ansible_check_mode

---
# An undefined list leaves the mesh unchanged. An empty list deletes the resources that earlier runs applied.
- name: Manage the resources
  when: mesh_server_resources is defined
  block:
    - name: Apply the listed resources and delete the dropped ones
      ironmesh.mesh.resources:
        names: "{{ mesh_server_resources }}"
        contents: "{{ query('ansible.builtin.file', *mesh_server_resources, rstrip=false) }}"
        resource_set: "{{ mesh_server_resource_set }}"
        record: "{{ mesh_server_record }}"
        context_file: "{{ mesh_server_contexts }}"
        executable: "{{ mesh_server_executable }}"
      register: mesh_server_applied

    # Any server can be the first of the group in a later run.
    - name: Copy the list of applied resources to the other servers
      ansible.builtin.copy:
        content: "{{ mesh_server_applied.record | to_nice_json }}"
        dest: "{{ mesh_server_record }}"
        owner: root
        group: root
        mode: "0600"
      delegate_to: "{{ item }}"
      loop: "{{ mesh_server_others }}"
      when: not ansible_check_mode

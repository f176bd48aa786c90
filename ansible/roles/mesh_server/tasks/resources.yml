---
# An undefined list leaves the mesh unchanged.
- name: Apply the listed resources and delete the dropped ones
  ironmesh.mesh.resources:
    names: "{{ mesh_server_files }}"
    contents: "{{ query('ansible.builtin.file', *mesh_server_files, rstrip=false) }}"
    resource_set: "{{ mesh_server_resource_set }}"
    confirm: "{{ mesh_server_resources_confirm }}"
    force_conflicts: "{{ mesh_server_resources_force_conflicts }}"
    context_file: "{{ mesh_server_contexts }}"
    executable: "{{ mesh_server_executable }}"
  vars:
    mesh_server_files: "{{ query('ironmesh.mesh.resource_files', *mesh_server_resources) }}"
  when: mesh_server_resources is defined

---
- name: Store the client secrets of OIDCAuthentications
  ansible.builtin.command:
    argv: >-
      {{ [mesh_server_executable, 'resource', 'secret', 'create', item, '--client-secret', '-']
      + (['--confirm', [mesh_server_resources_confirm] | flatten | join(',')] if mesh_server_resources_confirm else []) }}
    stdin: "{{ mesh_server_client_secrets[item] }}"
  environment:
    IRONMESH_CONFIG: "{{ mesh_server_contexts }}"
  loop: "{{ mesh_server_client_secrets | list }}"
  register: mesh_server_stored_secret
  changed_when: mesh_server_stored_secret.rc == 0 and ' is unchanged' not in mesh_server_stored_secret.stdout
  failed_when: false
  when: not ansible_check_mode
  no_log: true

# no_log hides the error of the previous task, which has no secret in it.
- name: Report the client secrets that were not stored
  ansible.builtin.fail:
    msg: >-
      {{ mesh_server_secret_errors | join(' ') | trim or 'meshctl could not be run.' }}
      To confirm a new client secret, add -e mesh_server_resources_confirm=broken-calls for one run.
  vars:
    mesh_server_secret_errors: >-
      {{ mesh_server_stored_secret.results | default([]) | selectattr('rc', 'defined') | rejectattr('rc', 'eq', 0)
      | map(attribute='stderr', default='') | list }}
  when: mesh_server_secret_errors | length > 0

- name: Bind the pipelines
  ansible.builtin.command:
    argv: >-
      {{ [mesh_server_executable, 'auth', 'pipeline', 'set', item.name, '--issuer', item.issuer,
      '--audience', item.audience, '--session', item.session | default('15m')]
      + (['--ca-file', item.ca_file] if item.ca_file is defined else [])
      + item.claims | map('regex_replace', '^', '--claim=') | list
      + item.roles | map('regex_replace', '^', '--role=') | list }}
  environment:
    IRONMESH_CONFIG: "{{ mesh_server_contexts }}"
  loop: "{{ mesh_server_pipelines }}"
  register: mesh_server_bound_pipeline
  changed_when: mesh_server_bound_pipeline.stdout is not search(' unchanged$')
  when: not ansible_check_mode

# Before the resources, because their policies and tests may name pods.
- name: Connect the Kubernetes clusters
  ansible.builtin.include_tasks: kubernetes.yml
  when: mesh_server_kubernetes_clusters | length > 0 and not ansible_check_mode

# An undefined list leaves the mesh unchanged.
- name: Apply the listed resources and delete the dropped ones
  ironmesh.mesh.resources:
    names: "{{ mesh_server_files }}"
    contents: "{{ query('ansible.builtin.file', *mesh_server_files, rstrip=false) }}"
    resource_set: "{{ mesh_server_resource_set }}"
    confirm: "{{ mesh_server_resources_confirm }}"
    now: "{{ mesh_server_resources_now }}"
    force_conflicts: "{{ mesh_server_resources_force_conflicts }}"
    context_file: "{{ mesh_server_contexts }}"
    executable: "{{ mesh_server_executable }}"
  vars:
    mesh_server_files: "{{ query('ironmesh.mesh.resource_files', *mesh_server_resources) }}"
  when: mesh_server_resources is defined

---
# Imports mesh_server_cacerts. A running server reloads its CA, so a change needs no restart.
- name: Create a private directory for the CA's files
  ansible.builtin.tempfile:
    state: directory
  register: mesh_server_staged_ca
  changed_when: false

- name: Import the CA from that directory
  block:
    # Other files, such as a root key, stay on the control node.
    - name: Copy the CA's files
      ansible.builtin.copy:
        src: "{{ mesh_server_cacerts }}/{{ item }}"
        dest: "{{ mesh_server_staged_ca.path }}/{{ item }}"
        mode: "0600"
      loop: [ca-cert.pem, ca-key.pem, root-cert.pem, cert-chain.pem, ca-crl.pem]
      when: query('ansible.builtin.fileglob', mesh_server_cacerts ~ '/' ~ item) | length > 0
      changed_when: false
      diff: false

    - name: Validate and install the CA
      ansible.builtin.command:
        cmd: "{{ mesh_server_executable }} ca import {{ mesh_server_staged_ca.path }} --config {{ mesh_server_config }}"
      register: mesh_server_import
      changed_when: mesh_server_import.stdout is match('installed')
  always:
    - name: Remove the private directory
      ansible.builtin.file:
        path: "{{ mesh_server_staged_ca.path }}"
        state: absent
      changed_when: false

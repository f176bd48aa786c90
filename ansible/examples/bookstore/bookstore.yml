---
# Installs a bookstore on three hosts, then the mesh: ansible-playbook -i inventory.yml bookstore.yml
# The programs contain no code for the mesh. resources.yaml assigns their identities.
- name: Run the bookstore's programs
  hosts: mesh_agent
  gather_facts: false
  become: true
  tasks:
    - name: Create the users
      ansible.builtin.user:
        name: "{{ item.name }}"
        system: true
        create_home: false
        shell: /usr/sbin/nologin
      loop: "{{ bookstore_programs }}"

    - name: Create the directory
      ansible.builtin.file:
        path: /opt/bookstore
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: Install the code
      ansible.builtin.copy:
        src: bookstore.py
        dest: /opt/bookstore/bookstore.py
        owner: root
        group: root
        mode: "0644"
      notify: Restart the programs

    - name: Install the units
      ansible.builtin.template:
        src: program.service.j2
        dest: "/etc/systemd/system/{{ item.name }}.service"
        owner: root
        group: root
        mode: "0644"
      loop: "{{ bookstore_programs }}"
      notify: Restart the programs

    - name: Start the programs
      ansible.builtin.systemd:
        name: "{{ item.name }}.service"
        enabled: true
        state: started
        daemon_reload: true
      loop: "{{ bookstore_programs }}"
      when: not ansible_check_mode

  handlers:
    - name: Restart the programs
      ansible.builtin.systemd:
        name: "{{ item.name }}.service"
        state: restarted
        daemon_reload: true
      loop: "{{ bookstore_programs }}"
      when: not ansible_check_mode

- name: Set up the mesh
  ansible.builtin.import_playbook: ironmesh.mesh.site

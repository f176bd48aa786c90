---
# Two config servers that store the mesh in an existing Consul cluster, and one agent.
all:
  vars:
    ansible_pipelining: true
    mesh_binary: "{{ inventory_dir }}/meshctl"
  children:
    mesh_server:
      hosts:
        control-1:
          ansible_host: 10.0.0.5
        control-2:
          ansible_host: 10.0.0.6
      vars:
        mesh_server_options:
          - advertise {{ ansible_host }}
          - registry consul
          - consul-address https://127.0.0.1:8501
        # Needed only if Consul has ACLs. Define vault_consul_token in a file that ansible-vault encrypts.
        mesh_server_consul_token: "{{ vault_consul_token | default('') }}"
        # PEM texts. For a Consul without TLS, omit them and use http://127.0.0.1:8500.
        mesh_server_consul_ca: "{{ vault_consul_ca | default('') }}"
        mesh_server_consul_cert: "{{ vault_consul_cert | default('') }}"
        mesh_server_consul_key: "{{ vault_consul_key | default('') }}"
    mesh_agent:
      hosts:
        web-1:
          ansible_host: 10.0.0.11
          mesh_agent_service_accounts: [default/productpage, default/details]

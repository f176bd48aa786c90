---
mesh_server_state: /var/lib/ironmesh/server
mesh_server_config: /etc/ironmesh/server.conf
# The context with which the roles run meshctl on a server.
mesh_server_contexts: /etc/ironmesh/operator.json
# Each server has its own operator, because a new token for an operator revokes the previous one.
mesh_server_operator: ansible-{{ inventory_hostname | regex_replace('[^A-Za-z0-9._-]', '-') | truncate(56, true, '', 0) }}
# Each has a variable such as mesh_server_consul_token, the file /etc/ironmesh/NAME and the option NAME-file.
mesh_server_credentials: [consul-token, consul-ca, consul-cert, consul-key, dashboard-cert, dashboard-key]
mesh_server_vault_credential_file: /etc/ironmesh/vault-credential
mesh_server_others: "{{ mesh_server_cluster | reject('eq', inventory_hostname) | list }}"
mesh_server_plugin_dir: /etc/ironmesh/plugins
mesh_server_kubernetes_dir: /etc/ironmesh/clusters
mesh_server_source_dir: /etc/ironmesh/sources
mesh_server_has_sources: "{{ (mesh_server_sources + mesh_server_forgotten_sources) | length > 0 }}"
mesh_server_is_packaged: "{{ mesh_package | default('') | length > 0 }}"
mesh_server_executable: "{{ '/usr/bin/meshctl' if mesh_server_is_packaged else '/usr/local/bin/meshctl' }}"

---
mesh_server_binary: "{{ mesh_binary | default('') }}"
mesh_server_deno: "{{ mesh_deno | default('') }}"
mesh_server_options: []
mesh_server_environment: "{{ mesh_environment | default({}) }}"
mesh_server_plugin_files: ""
mesh_server_cacerts: ""
mesh_server_cluster: "{{ groups['mesh_server'] | default([inventory_hostname]) }}"
mesh_server_consul_token: ""
mesh_server_consul_ca: ""
mesh_server_consul_cert: ""
mesh_server_consul_key: ""
mesh_server_dashboard_cert: ""
mesh_server_dashboard_key: ""
mesh_server_vault_credential: ""
mesh_server_kubernetes_clusters: []
mesh_server_kubernetes_tokens: {}
mesh_server_sources: []
mesh_server_forgotten_sources: []
mesh_server_source_files: {}
mesh_server_client_secrets: {}
mesh_server_pipelines: []
mesh_server_resource_set: default
mesh_server_resources_confirm: []
mesh_server_resources_now: false
mesh_server_resources_force_conflicts: false
mesh_server_purge: false
mesh_server_backup_recipients: []
mesh_server_backup_schedule: daily
mesh_server_backup_dir: /var/backups/ironmesh
mesh_server_backup_days: 14

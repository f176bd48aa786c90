---
mesh_agent_binary: "{{ mesh_binary | default('') }}"
mesh_agent_deno: "{{ mesh_deno | default('') }}"
mesh_agent_hold_upgrades: false
mesh_agent_options: []
mesh_agent_environment: "{{ mesh_environment | default({}) }}"
mesh_agent_host: "{{ inventory_hostname }}"
mesh_agent_service_accounts: []
mesh_agent_exclusive_service_accounts: false
mesh_agent_confirm_broken_calls: false
mesh_agent_address: ""
mesh_agent_accepted_gaps: []
mesh_agent_attestation: []
mesh_agent_server: "{{ groups['mesh_server'][0] }}"
mesh_agent_ready_seconds: 30
mesh_agent_drain_seconds: 300
mesh_agent_drain_delay_seconds: 7
mesh_agent_drain_skip_check: false
mesh_agent_drain_ignore_traffic: false

---
# Enter the addresses of three hosts, and put the executable meshctl beside this file.
all:
  vars:
    ansible_user: root
    ansible_pipelining: true
    mesh_binary: "{{ inventory_dir }}/meshctl"
    mesh_server_resources:
      - "{{ inventory_dir }}/resources.yaml"
  children:
    mesh_server:
      hosts:
        store-1:
    mesh_agent:
      hosts:
        store-1:
          ansible_host: 10.0.0.11
          mesh_agent_service_accounts: [default/productpage]
          bookstore_programs:
            - { name: productpage, program: productpage, port: 9080 }
        store-2:
          ansible_host: 10.0.0.12
          mesh_agent_service_accounts: [default/details, default/reviews]
          bookstore_programs:
            - { name: details, program: details, port: 9080 }
            - { name: reviews-v1, program: reviews, port: 9081, version: v1 }
        store-3:
          ansible_host: 10.0.0.13
          mesh_agent_service_accounts: [default/ratings, default/reviews]
          bookstore_programs:
            - { name: ratings, program: ratings, port: 9080 }
            - { name: reviews-v2, program: reviews, port: 9081, version: v2 }

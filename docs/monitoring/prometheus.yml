# Prometheus for an Ironmesh mesh: see docs/tasks/metrics.md. Replace mesh.example.com with your config server.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /etc/prometheus/ironmesh/alerts.yml
  - /etc/prometheus/ironmesh/istio-panels.yml

scrape_configs:
  - job_name: ironmesh-servers
    scheme: https
    authorization: &token
      type: Bearer # Prometheus 2.42 has no default for this in http_sd_configs
      credentials_file: /etc/prometheus/ironmesh/token
    tls_config: &root
      ca_file: /etc/prometheus/ironmesh/ca.pem
    static_configs:
      - targets: ["mesh.example.com:15010"] # every server, and no load balancer

  - job_name: ironmesh-agents
    http_sd_configs:
      - url: https://mesh.example.com:15010/v1/prometheus/targets
        authorization: *token
        tls_config: *root
    # For agents with --metrics-scraper, remove the "#" of these lines.
    #scheme: https
    #tls_config:
    #  server_name: ironmesh-agent.invalid
    #  ca_file: /var/lib/ironmesh-certs/root-cert.pem
    #  cert_file: /var/lib/ironmesh-certs/cert-and-key.pem
    #  key_file: /var/lib/ironmesh-certs/cert-and-key.pem

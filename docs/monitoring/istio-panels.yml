# Fills the CPU and memory panels of Istio's control plane dashboard with the config servers' values.
# These panels read the names of Kubernetes' cAdvisor. Omit this file if the same Prometheus also watches a real istiod.
groups:
  - name: ironmesh-istio-panels
    rules:
      - record: container_cpu_usage_seconds_total
        expr: label_replace(process_cpu_seconds_total and ironmesh_server_ready, "pod", "istiod-$1", "instance", "(.*)")
        labels: { container: discovery }
      - record: container_memory_working_set_bytes
        expr: label_replace(process_resident_memory_bytes and ironmesh_server_ready, "pod", "istiod-$1", "instance", "(.*)")
        labels: { container: discovery }

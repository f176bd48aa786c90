# For `promtool test rules`. Each test has series that must fire, and similar ones that must not.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: failing services fire; quiet, healthy and restarted ones do not
    interval: 1m
    input_series:
      - { series: 'istio_requests_total{reporter="source", destination_service="web", response_code="200"}', values: "0+540x20" }
      - { series: 'istio_requests_total{reporter="source", destination_service="web", response_code="503"}', values: "0+60x20" }
      - { series: 'istio_requests_total{reporter="destination", destination_service="web", response_code="200"}', values: "0+9000x20" }
      - { series: 'istio_requests_total{reporter="source", destination_service="grpc", response_code="200", grpc_response_status="14"}', values: "0+60x20" }
      - { series: 'istio_requests_total{reporter="source", destination_service="quiet", response_code="200"}', values: "0+1x20" }
      - { series: 'istio_requests_total{reporter="source", destination_service="quiet", response_code="500"}', values: "0+1x20" }
      - { series: 'istio_requests_total{reporter="source", destination_service="refusing", response_code="403"}', values: "0+600x20" }
      - { series: 'istio_requests_total{reporter="source", destination_service="restarted", response_code="200"}', values: "0+600x8 0+600x11" }
      - { series: 'istio_requests_total{reporter="source", destination_service="restarted", response_code="500"}', values: "9000+6x8 0+6x11" }
    alert_rule_test:
      - { eval_time: 4m, alertname: IronmeshServiceFailing, exp_alerts: [] }
      - eval_time: 13m
        alertname: IronmeshServiceFailing
        exp_alerts:
          - exp_labels: { severity: critical, destination_service: web }
            exp_annotations: { summary: "More than 5 % of the requests fail. Run `meshctl edges`." }
          - exp_labels: { severity: critical, destination_service: grpc }
            exp_annotations: { summary: "More than 5 % of the requests fail. Run `meshctl edges`." }
  - name: failed connections fire; clients that hang up do not
    interval: 1m
    input_series:
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="db", response_flags="-"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="db", response_flags="UF"}', values: "0+10x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="cache", response_flags="DC"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="quiet", response_flags="UF"}', values: "0+1x20" }
    alert_rule_test:
      - eval_time: 15m
        alertname: IronmeshConnectionsFailing
        exp_alerts:
          - exp_labels: { severity: critical, destination_service: db }
            exp_annotations: { summary: "More than 5 % of the TCP connections fail or are denied. Run `meshctl edges`." }
  - name: denials and a dead app fire once, though the caller counts a normal close
    interval: 1m
    input_series:
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="denied", response_flags="-"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="denied", connection_security_policy="mutual_tls", response_flags="-"}', values: "0+60x20" }
      - { series: 'ironmesh_tcp_connections_denied_total{reporter="destination", destination_service="denied", connection_security_policy="mutual_tls"}', values: "0+4x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="dead", connection_security_policy="mutual_tls", response_flags="UF"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="folded", overflow="true", response_flags="-"}', values: "0+60x20" }
      - { series: 'ironmesh_tcp_connections_denied_total{reporter="destination", destination_service="folded", overflow="true"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="pod", response_flags="-"}', values: "0+60x20" }
      - { series: 'ironmesh_tcp_connections_denied_total{reporter="source", destination_service="pod"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="both", response_flags="UF"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="both", connection_security_policy="mutual_tls", response_flags="UF"}', values: "0+60x20" }
    alert_rule_test:
      - eval_time: 15m
        alertname: IronmeshConnectionsFailing
        exp_alerts:
          - exp_labels: { severity: critical, destination_service: denied }
            exp_annotations: &connections { summary: "More than 5 % of the TCP connections fail or are denied. Run `meshctl edges`." }
          - { exp_labels: { severity: critical, destination_service: dead }, exp_annotations: *connections }
          - { exp_labels: { severity: critical, destination_service: folded }, exp_annotations: *connections }
          - { exp_labels: { severity: critical, destination_service: both }, exp_annotations: *connections }
          - { exp_labels: { severity: critical, destination_service: pod }, exp_annotations: *connections }
  - name: rare denials, a quiet service and a port scanner do not fire
    interval: 1m
    input_series:
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="rare", connection_security_policy="mutual_tls", response_flags="-"}', values: "0+60x20" }
      - { series: 'ironmesh_tcp_connections_denied_total{reporter="destination", destination_service="rare", connection_security_policy="mutual_tls"}', values: "0+2x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="quiet", connection_security_policy="mutual_tls", response_flags="-"}', values: "0+1x20" }
      - { series: 'ironmesh_tcp_connections_denied_total{reporter="destination", destination_service="quiet", connection_security_policy="mutual_tls"}', values: "0+1x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="scanned", connection_security_policy="mutual_tls", response_flags="-"}', values: "0+60x20" }
      - { series: 'istio_tcp_connections_closed_total{reporter="destination", destination_service="scanned", connection_security_policy="none", response_flags="-"}', values: "0+600x20" }
      - { series: 'ironmesh_tcp_connections_denied_total{reporter="destination", destination_service="scanned", connection_security_policy="none"}', values: "0+600x20" }
    alert_rule_test:
      - { eval_time: 15m, alertname: IronmeshConnectionsFailing, exp_alerts: [] }
  - name: a dead agent fires; a restart does not
    interval: 1m
    input_series:
      - { series: 'up{job="ironmesh-agents", instance="a"}', values: "1 0x20" }
      - { series: 'up{job="ironmesh-agents", instance="b"}', values: "1x7 0 0 1x10" }
      - { series: 'up{job="node", instance="a"}', values: "0x20" }
    alert_rule_test:
      - eval_time: 9m
        alertname: IronmeshAgentDown
        exp_alerts:
          - exp_labels: { severity: critical, job: ironmesh-agents, instance: a }
            exp_annotations: { summary: "The agent is down, or its --metrics address is unreachable. Run `meshctl check` on the host." }
      - { eval_time: 15m, alertname: IronmeshNoAgentsFound, exp_alerts: [] }
  - name: a dead server fires once, and not for each host
    interval: 1m
    input_series:
      - { series: 'up{job="ironmesh-servers", instance="s"}', values: "0x14 1x20" }
      - { series: 'ironmesh_agent_connected{instance="a"}', values: "0x34" }
      - { series: 'ironmesh_agent_connected{instance="b"}', values: "0x14 1x20" }
    alert_rule_test:
      - eval_time: 13m
        alertname: IronmeshServerDown
        exp_alerts:
          - exp_labels: { severity: critical, job: ironmesh-servers, instance: s }
            exp_annotations: { summary: "The config server is down, or it refuses the token. Certificates expire without a server." }
      - { eval_time: 13m, alertname: IronmeshAgentDisconnected, exp_alerts: [] }
      - eval_time: 13m
        alertname: IronmeshNoAgentsFound
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "Service discovery lists no agent. Check its token and URL." }
      - { eval_time: 30m, alertname: IronmeshServerDown, exp_alerts: [] }
      - eval_time: 30m
        alertname: IronmeshAgentDisconnected
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The agent reaches no config server, so it gets no changes or certificates. Run `meshctl check` on the host." }
  - name: only a gateway's own handshake failures fire
    interval: 1m
    input_series:
      - { series: 'ironmesh_gateway_handshakes_total{gateway="a/edge",port="443",result="certificate_expired"}', values: "0+9x10" }
      - { series: 'ironmesh_gateway_handshakes_total{gateway="a/edge",port="443",result="client_certificate_missing"}', values: "0+9x10" }
      - { series: 'ironmesh_gateway_handshakes_total{gateway="a/edge",port="443",result="unknown_server_name"}', values: "0+9x10" }
    alert_rule_test:
      - eval_time: 10m
        alertname: IronmeshGatewayHandshakesFailing
        exp_alerts:
          - exp_labels: { severity: critical, gateway: a/edge, port: "443", result: certificate_expired }
            exp_annotations: { summary: "Handshakes at gateway a/edge fail with certificate_expired. Run `meshctl status --gateways`." }
  - name: gauges of one host fire
    interval: 1m
    input_series:
      - { series: 'ironmesh_agent_ready{instance="a"}', values: "0x10" }
      - { series: 'ironmesh_agent_ready{instance="b"}', values: "1x10" }
      - { series: 'ironmesh_state_write_failed{instance="a"}', values: "1x10" }
      - { series: 'ironmesh_state_write_failed{instance="b"}', values: "0x10" }
      - { series: 'ironmesh_series_overflow{instance="a"}', values: "1x10" }
      - { series: 'ironmesh_series_overflow{instance="b"}', values: "0x10" }
      - { series: 'ironmesh_open_connections{instance="a"}', values: "95x10" }
      - { series: 'ironmesh_open_connections{instance="b"}', values: "50x10" }
      - { series: 'ironmesh_open_connections_limit{instance="a"}', values: "100x10" }
      - { series: 'ironmesh_open_connections_limit{instance="b"}', values: "100x10" }
    alert_rule_test:
      - eval_time: 10m
        alertname: IronmeshAgentNotReady
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations: { summary: "The agent lacks its configuration, its redirect, a valid certificate or a working gateway listener. Run `meshctl check` on the host." }
      - eval_time: 10m
        alertname: IronmeshStateNotStored
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The agent cannot write its state, so a restart would use older policies. Run `meshctl check` on the host." }
      - eval_time: 10m
        alertname: IronmeshSeriesOverflow
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The agent's table of series is full, so new series lose labels. Run `meshctl upgrade` on the host." }
      - eval_time: 10m
        alertname: IronmeshConnectionsNearLimit
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The agent uses 90 % of --connections-max. Raise it, or find the caller that leaks connections." }
  - name: a new bug or a lost thread fires; an old one does not
    interval: 1m
    input_series:
      - { series: 'ironmesh_internal_errors_total{instance="a"}', values: "0x4 1x30" }
      - { series: 'ironmesh_internal_errors_total{instance="b"}', values: "3x35" }
      - { series: 'ironmesh_data_threads_replaced_total{instance="c"}', values: "0x4 1x30" }
    alert_rule_test:
      - eval_time: 10m
        alertname: IronmeshAgentFault
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The agent hit a bug or lost a data thread. Report it with the agent's log." }
          - exp_labels: { severity: warning, instance: c }
            exp_annotations: { summary: "The agent hit a bug or lost a data thread. Report it with the agent's log." }
      - { eval_time: 30m, alertname: IronmeshAgentFault, exp_alerts: [] }
  - name: a certificate fires by the share of its life that is left
    interval: 1m
    input_series:
      - { series: 'ironmesh_certificate_issued_timestamp_seconds{instance="a"}', values: "0x60" }
      - { series: 'ironmesh_certificate_issued_timestamp_seconds{instance="b"}', values: "0x29 1800x30" }
      - { series: 'ironmesh_certificate_expiry_timestamp_seconds{instance="a"}', values: "3600x60" }
      - { series: 'ironmesh_certificate_expiry_timestamp_seconds{instance="b"}', values: "3600x29 5400x30" }
    alert_rule_test:
      - { eval_time: 40m, alertname: IronmeshCertificateNotRenewed, exp_alerts: [] }
      - eval_time: 55m
        alertname: IronmeshCertificateNotRenewed
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations: { summary: "The certificate's renewal is overdue. Run `meshctl check` on the host." }
  - name: a certificate of a week fires after 18 hours
    interval: 1m
    input_series:
      - { series: 'ironmesh_certificate_issued_timestamp_seconds', values: "-64200x20" }
      - { series: 'ironmesh_certificate_expiry_timestamp_seconds', values: "540600x20" }
    alert_rule_test:
      - { eval_time: 10m, alertname: IronmeshCertificateNotRenewed, exp_alerts: [] }
      - eval_time: 20m
        alertname: IronmeshCertificateNotRenewed
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "The certificate's renewal is overdue. Run `meshctl check` on the host." }
  - name: gateway certificates and the token fire before they expire
    interval: 1m
    input_series:
      - { series: 'ironmesh_server_gateway_certificate_expiry_timestamp_seconds{name="a"}', values: "86400x10" }
      - { series: 'ironmesh_server_gateway_certificate_expiry_timestamp_seconds{name="b"}', values: "864000x10" }
      - { series: 'ironmesh_server_scrape_token_expiry_timestamp_seconds', values: "1209900x10" }
      - { series: 'ironmesh_server_scrape_token_issued_timestamp_seconds', values: "-7000000x10" }
      - { series: 'ironmesh_server_scrape_token_expiry_timestamp_seconds{instance="fresh"}', values: "86400x10" }
      - { series: 'ironmesh_server_scrape_token_issued_timestamp_seconds{instance="fresh"}', values: "0x10" }
    alert_rule_test:
      - eval_time: 2m
        alertname: IronmeshGatewayCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: critical, name: a }
            exp_annotations: { summary: "The certificate of a gateway expires within two days. Run `meshctl status`." }
      - { eval_time: 2m, alertname: IronmeshScrapeTokenExpiring, exp_alerts: [] }
      - eval_time: 9m
        alertname: IronmeshScrapeTokenExpiring
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "Prometheus' token expires within 14 days. Run `meshctl auth operator extend prometheus`." }
  - name: problems, quotas and plug-ins fire if they last, and a lost audit record at once
    interval: 1m
    input_series:
      - { series: 'ironmesh_server_problems{instance="a",severity="error",code="host_down",place="host b"}', values: "1x20" }
      - { series: 'ironmesh_server_problems{instance="b",severity="error",code="host_down",place="host b"}', values: "1x20" }
      - { series: 'ironmesh_server_problems{severity="error",code="host_down",place="brief"}', values: "_x16 1 stale" }
      - { series: 'ironmesh_server_problems{severity="warning",code="clock_skew",place="host b"}', values: "1x20" }
      - { series: 'ironmesh_quota_unavailable_total{limit="a"}', values: "0+5x20" }
      - { series: 'ironmesh_quota_unavailable_total{limit="brief"}', values: "0x14 9x5" }
      - { series: 'ironmesh_plugin_failures_total{plugin="a",reason="trap"}', values: "0+5x20" }
      - { series: 'ironmesh_plugin_failures_total{plugin="brief",reason="trap"}', values: "0x14 9x5" }
      - { series: 'ironmesh_log_lines_dropped_total{output="audit/first"}', values: "_x14 3x6" }
      - { series: 'ironmesh_log_lines_dropped_total{output="audit/again"}', values: "3x14 4x5" }
      - { series: 'ironmesh_log_lines_dropped_total{output="audit/old"}', values: "3x20" }
      - { series: 'ironmesh_log_lines_dropped_total{output="stdout"}', values: "0+5x20" }
    alert_rule_test:
      - eval_time: 16m
        alertname: IronmeshOutage
        exp_alerts:
          - exp_labels: { severity: critical, code: host_down, place: host b }
            exp_annotations: { summary: "The mesh reports host_down at host b. Run `meshctl status`." }
      - eval_time: 16m
        alertname: IronmeshProblem
        exp_alerts:
          - exp_labels: { severity: warning, code: clock_skew, place: host b }
            exp_annotations: { summary: "The mesh reports clock_skew at host b. Run `meshctl status`." }
      - eval_time: 16m
        alertname: IronmeshQuotaUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, limit: a }
            exp_annotations: { summary: "No server grants tokens for a mesh-wide limit, so requests follow its failureMode. Run `meshctl policy quota`." }
      - eval_time: 16m
        alertname: IronmeshPluginFailing
        exp_alerts:
          - exp_labels: { severity: critical, plugin: a, reason: trap }
            exp_annotations: { summary: "A plug-in keeps failing, so its requests fail or skip it. Read the agent's log." }
      - eval_time: 16m
        alertname: IronmeshAuditRecordsLost
        exp_alerts:
          - exp_labels: { severity: critical, output: audit/first }
            exp_annotations: { summary: "The agent dropped audit records. Check the sink, and run `meshctl status`." }
          - exp_labels: { severity: critical, output: audit/again }
            exp_annotations: { summary: "The agent dropped audit records. Check the sink, and run `meshctl status`." }
  - name: the agents' metrics alert only while the list of problems is missing or incomplete
    interval: 1m
    input_series:
      - { series: 'istio_requests_total{reporter="source", destination_service="web", response_code="503"}', values: "0+60x30" }
      - { series: 'istio_tcp_connections_closed_total{reporter="source", destination_service="db", response_flags="UF"}', values: "0+60x30" }
      - { series: 'up{job="ironmesh-servers"}', values: "1x30" }
      - { series: 'ironmesh_server_problems{severity="warning",code="traffic_incomplete"}', values: "_x16 1x14" }
    alert_rule_test:
      - { eval_time: 15m, alertname: IronmeshServiceFailing, exp_alerts: [] }
      - { eval_time: 15m, alertname: IronmeshConnectionsFailing, exp_alerts: [] }
      - eval_time: 25m
        alertname: IronmeshConnectionsFailing
        exp_alerts:
          - { exp_labels: { severity: critical, destination_service: db }, exp_annotations: *connections }

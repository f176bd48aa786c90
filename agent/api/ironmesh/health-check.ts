// Schema of ironmesh.dev/v1 HealthCheck: active health checks for endpoints without an agent. Istio
// has no such kind, and its ServiceEntry has no field for a probe.
import * as z from "zod";
import { readinessProbe } from "#agent/api/schema/probe.ts";
import { across, fields, nonEmpty } from "#agent/api/schema/schema-parts.ts";
import { hostList, hostSelector } from "./workload.ts";

const NO_HOST = "must not be set: the probe goes to each endpoint's address";

export const healthCheckSpec = fields({
  serviceEntry: nonEmpty.describe(
    "Name of a ServiceEntry in this namespace. Its endpoints without an agent are checked, including the WorkloadEntries that it selects, and each address of a host name.",
  ),
  probe: readinessProbe.describe(
    "The probe, without `exec` and `host`. If its port is a `number` of the ServiceEntry, it goes to the endpoint's port for that number. An endpoint that fails receives no new traffic on any port. A new endpoint receives none before its first probe has passed.",
  ),
  hosts: hostList
    .optional()
    .describe(
      "Hosts that may probe, such as those that a firewall admits. Three of them do. Default, without `hostSelector`: the hosts with a Workload in a namespace of the ServiceEntry's `exportTo`, or else all hosts.",
    ),
  hostSelector: hostSelector.optional().describe("Hosts with these labels may probe too."),
  failTrafficOnPanic: z
    .boolean()
    .optional()
    .describe(
      "If all endpoints fail, calls fail at once, as in HAProxy. Default false: all endpoints are used, as in Envoy's panic mode.",
    ),
  closeConnectionsWhenUnready: z
    .boolean()
    .optional()
    .describe(
      "Resets the connections to an endpoint when clients begin to skip it. It applies to ports with an opaque protocol such as TCP, and to connections that opened while it was set. Default false: open connections continue.",
    ),
}).check(
  across(({ probe }, report) => {
    if (probe.exec !== undefined)
      report("cannot check another machine: write httpGet, tcpSocket or grpc", "probe", "exec");
    if (probe.httpGet?.host !== undefined)
      report(`${NO_HOST}; write a Host header in httpHeaders`, "probe", "httpGet", "host");
    if (probe.tcpSocket?.host !== undefined) report(NO_HOST, "probe", "tcpSocket", "host");
  }),
);

export const healthCheckSchema = {
  spec: healthCheckSpec,
  description:
    "Probes the endpoints of a ServiceEntry that have no agent. Three hosts probe each endpoint, whatever the size of the mesh. All clients skip an endpoint while two of them see it fail. The checks continue without a config server. See docs/tasks/health-checks.md.",
  example: "health-check.yaml",
};

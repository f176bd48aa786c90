// Schema of Istio's ReadinessProbe, which WorkloadGroups and Workloads use to check that an app is
// ready.
// https://istio.io/latest/docs/reference/config/networking/workload-group/#ReadinessProbe
import * as z from "zod";
import { across, atLeast, fields, list, nonEmpty, nonEmptyList, port } from "./schema-parts.ts";

const host = nonEmpty
  .optional()
  .describe("Host to probe. Default: 127.0.0.1, or the host's address if nothing listens there.");

const header = fields({
  name: z
    .string()
    .regex(/^[-A-Za-z0-9]{1,256}$/, { error: "must be a header name of letters, digits and -" })
    .describe("Header name."),
  value: z
    .string()
    .regex(/^[\t -~]*$/, { error: "must be one line of ASCII" })
    .optional()
    .describe("Default empty."),
});

export const readinessProbe = fields(
  {
    httpGet: fields({
      port: port.describe("Port to probe."),
      path: z
        .string()
        .startsWith("/", "must begin with /")
        .regex(/^[!-~]*$/, {
          error: "must be ASCII without spaces: percent-encode other characters",
        })
        .optional()
        .describe("Default `/`."),
      host,
      scheme: z
        .enum(["HTTP", "HTTPS"])
        .optional()
        .describe(
          "With HTTPS, the certificate is not verified. Default HTTP, but a HealthCheck uses the TLS of the port's DestinationRule.",
        ),
      httpHeaders: list(header).optional().describe("Headers to send, which may include `Host`."),
      expectedStatuses: nonEmptyList(z.int().min(200).max(599))
        .optional()
        .describe(
          "The statuses that pass, such as `[200]`. Redirects are then not followed. Istio has no such field. Default: 200 to 399.",
        ),
    })
      .optional()
      .describe(
        "Ready if a GET returns a status from 200 to 399. It follows redirects on the same host.",
      ),
    tcpSocket: fields({ port: port.describe("Port to connect to."), host })
      .optional()
      .describe(
        "Ready if the port is open. The probe resets the handshake, so the app sees no connection.",
      ),
    grpc: fields({
      port: port.describe("Port to probe."),
      service: z.string().optional().describe("Service to check. Default: the whole server."),
    })
      .optional()
      .describe("Ready if `grpc.health.v1.Health/Check` returns SERVING."),
    exec: fields({
      command: nonEmptyList(nonEmpty).describe("Program and arguments, run without a shell."),
    })
      .optional()
      .describe(
        "Ready if the program exits with 0. It runs unprivileged as the agent's user, and only on agents started with `--exec-probes`.",
      ),
    initialDelaySeconds: atLeast(0).optional().describe("Delay before the first probe. Default 0."),
    timeoutSeconds: atLeast(0).optional().describe("Timeout of each probe. Default 1."),
    periodSeconds: atLeast(0).optional().describe("Time between probes. Default 10."),
    successThreshold: atLeast(0)
      .optional()
      .describe("Consecutive successes needed to become ready. Default 1."),
    failureThreshold: atLeast(0)
      .optional()
      .describe("Consecutive failures needed to become unready. Default 3."),
  },
  { named: "ReadinessProbe" },
).check(
  across((given, report) => {
    const ways = (["httpGet", "tcpSocket", "grpc", "exec"] as const).filter(
      (name) => given[name] !== undefined,
    );
    if (ways.length !== 1) report("must have exactly one of httpGet, tcpSocket, grpc, exec");
  }),
);
export type ReadinessProbe = z.infer<typeof readinessProbe>;

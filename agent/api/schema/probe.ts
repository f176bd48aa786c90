// How an agent asks an app whether it is ready: Istio's ReadinessProbe, of which Workloads have the same.
// https://istio.io/latest/docs/reference/config/networking/workload-group/#ReadinessProbe
import * as z from "zod";
import { across, atLeast, fields, list, nonEmpty, nonEmptyList, port } from "./schema-parts.ts";

const host = nonEmpty
  .optional()
  .describe("Default: the host itself, at 127.0.0.1 or, where nothing listens there, its address.");

const header = fields({
  name: z
    .string()
    .regex(/^[-_A-Za-z0-9]{1,256}$/, { error: "must be the name of a header" })
    .describe("Its name."),
  value: z
    .string()
    // biome-ignore lint/suspicious/noControlCharactersInRegex: no header may hold them
    .regex(/^[^\x00-\x08\x0a-\x1f\x7f]*$/, { error: "must be one line" })
    .optional()
    .describe("Default empty."),
});

export const readinessProbe = fields(
  {
    httpGet: fields({
      port: port.describe("Port to ask."),
      path: z.string().startsWith("/").optional().describe("Default `/`."),
      host,
      scheme: z
        .enum(["HTTP", "HTTPS"])
        .optional()
        .describe("HTTPS: any certificate will do. Default HTTP."),
      httpHeaders: list(header).optional().describe("Sent with the request; `Host` too."),
    })
      .optional()
      .describe("Ready: a GET is answered with a status from 200 to 399."),
    tcpSocket: fields({ port: port.describe("Port to connect to."), host })
      .optional()
      .describe("Ready: a connection is accepted."),
    grpc: fields({
      port: port.describe("Port to ask."),
      service: z.string().optional().describe("Service to ask for. Default: the whole server."),
    })
      .optional()
      .describe("Ready: `grpc.health.v1.Health/Check` answers SERVING."),
    exec: fields({
      command: nonEmptyList(nonEmpty).describe("Program and arguments; no shell reads them."),
    })
      .optional()
      .describe(
        "Ready: the program exits with 0. It runs as the agent's user, without privileges, on hosts whose agents have `--exec-probes`.",
      ),
    initialDelaySeconds: atLeast(0).optional().describe("Before the first probe. Default 0."),
    timeoutSeconds: atLeast(0).optional().describe("For the answer. Default 1."),
    periodSeconds: atLeast(0).optional().describe("From one probe to the next. Default 10."),
    successThreshold: atLeast(0)
      .optional()
      .describe("Successes in a row until it is ready. Default 1."),
    failureThreshold: atLeast(0)
      .optional()
      .describe("Failures in a row until it is ready no more. Default 3."),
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

// Schema of the `services` field of Workload and TaskWorkload. The two differ only in how they name
// the app's port.
import * as z from "zod";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { across, dnsLabel, fields, list, port, repeats } from "#agent/api/schema/schema-parts.ts";

interface ServicePort {
  readonly port: number;
  readonly name?: string | undefined;
  readonly protocol?: string | undefined;
}

interface Service {
  readonly name: string;
  readonly ports: readonly ServicePort[];
  readonly export?: boolean | undefined;
}

export const servicePortNumber = port.describe("Port that clients connect to.");

/**
 * A list of services with distinct names. Each has at least one port, no port twice, and the fields
 * of `more`.
 */
export function servicesWith<Port extends ServicePort, More extends z.ZodRawShape>(
  servicePort: z.ZodType<Port>,
  more: More,
) {
  const ports = list(servicePort).check(
    across((all, report) => {
      if (all.length === 0) report("must not be empty");
      const isRepeated = repeats();
      all.forEach((p, i) => {
        if (isRepeated(`${p.port} ${isUdpPort(p)}`))
          report(`is declared twice: ${p.port}`, i, "port");
      });
    }),
  );
  const service = fields({
    name: dnsLabel.describe(
      "Service name. Clients reach it as NAME, NAME.NAMESPACE and NAME.NAMESPACE.mesh.",
    ),
    ports: ports.describe(
      "Ports of the service that this workload backs. The same number may be used for both TCP and UDP, as for DNS.",
    ),
    export: z
      .boolean()
      .optional()
      .describe(
        "Lets the pods of an Istio mesh call this workload as NAME.NAMESPACE.mesh. Its TCP ports accept the mTLS of ztunnel and of sidecars, and each cluster that exports the namespace gets a ServiceEntry. See docs/tasks/istio-calls.md. Default false.",
      ),
    ...more,
  });
  return list(service).check(
    across((all, report) => {
      const isRepeated = repeats();
      (all as readonly Service[]).forEach((s, i) => {
        if (isRepeated(s.name)) report(`is declared twice: \`${s.name}\``, i, "name");
        if (s.export === true && s.ports.every(isUdpPort))
          report("needs a TCP port, because Istio carries no UDP", i, "export");
      });
    }),
  );
}

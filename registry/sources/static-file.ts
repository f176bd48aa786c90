// Discovery source that reads services from a file on the server, for inventories that another
// program writes. The file is polled, which also handles renames and swapped symlinks. A missing,
// empty or invalid file changes nothing; `services: []` removes all services.

import * as z from "zod";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import {
  across,
  dnsLabel,
  fields,
  isAddress,
  labels,
  list,
  nonEmptyList,
  port,
  portProtocolName,
  repeats,
} from "#agent/api/schema/schema-parts.ts";
import { sleep } from "#agent/base/clock.ts";
import type { Source, SourceDeps } from "./source.ts";
import { parseYamlFile, readBounded } from "./yaml-file.ts";

/**
 * The content is used once two reads this far apart agree, because half of a YAML file is often
 * valid too.
 */
export const READ_EVERY_MS = 500;

const servicePort = fields({
  port,
  name: dnsLabel.optional(),
  protocol: portProtocolName.optional(),
  targetPort: port.optional(),
});

const endpoint = fields({
  address: z
    .string()
    .refine(isAddress, "must be an IP address; a ServiceEntry resolves host names"),
  ports: z.record(dnsLabel, port).optional(),
  labels: labels.optional(),
  weight: z.int().min(1).max(65_535).optional(),
});

const service = fields({
  name: dnsLabel,
  ports: nonEmptyList(servicePort),
  endpoints: list(endpoint),
}).check(
  across(({ ports, endpoints }, report) => {
    const isRepeated = repeats();
    ports.forEach((p, i) => {
      if (isRepeated(`${p.port} ${isUdpPort(p)}`)) report("is declared twice", "ports", i, "port");
    });
    endpoints.forEach((one, i) => {
      for (const name of Object.keys(one.ports ?? {}))
        if (!ports.some((p) => p.name === name))
          report("is not a port name of the service", "endpoints", i, "ports", name);
    });
  }),
);

const servicesFile = fields({ services: list(service) }).check(
  across(({ services }, report) => {
    const isRepeated = repeats();
    for (const [i, { name }] of services.entries())
      if (isRepeated(name)) report("is declared twice", "services", i, "name");
  }),
);

export const fileSource = (
  { name, namespace, path }: { name: string; namespace: string; path: string },
  { timers }: SourceDeps,
): Source => ({
  name,
  type: "file",
  async run(sink, signal) {
    let last: string | undefined;
    let reported: string | undefined;
    for (; !signal.aborted; await sleep(timers, READ_EVERY_MS, signal)) {
      const before = last;
      last = readBounded(path);
      if (last !== before || last === reported) continue;
      reported = last;
      try {
        const { services } = parseYamlFile(path, last, servicesFile);
        const found = services.map((one) => serviceOf(one, namespace));
        sink.changed(() => ({ services: found, tasks: [], notes: [] }));
      } catch (cause) {
        sink.unavailable(cause);
      }
    }
  },
});

function serviceOf(
  { name, ports, endpoints }: z.infer<typeof service>,
  namespace: string,
): DiscoveredService {
  return {
    name,
    namespace,
    protocol: "",
    ports: ports.map((one) => ({
      port: one.port,
      name: one.name ?? "",
      protocol: one.protocol ?? "",
    })),
    endpoints: endpoints.flatMap(({ address, weight = 1, labels: given = {}, ports: own = {} }) =>
      ports.map((one) => ({
        address,
        weight,
        labels: given,
        servicePort: one.port,
        port: new Map(Object.entries(own)).get(one.name ?? "") ?? one.targetPort ?? one.port,
        ...(isUdpPort(one) ? { isUdp: true as const } : {}),
      })),
    ),
  };
}

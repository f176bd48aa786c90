// Records the guarded ports apart from the snapshot, so that lost state closes them (ADR 95). Each
// port is an empty file in guarded-ports/, such as `tcp-8080`. The name is all the information, so
// truncation cannot damage it. A host without such files never had a port to guard.
import { OUTBOUND_PORT_FIRST } from "../../api/schema/constants.ts";
import type { FileContent, StateFiles } from "../../io/state-files.ts";
import type { InboundPort } from "../../policy/local-workload.ts";
import type { Snapshot } from "../../policy/snapshot.ts";

const DIRECTORY = "guarded-ports";
const NAME = /^(tcp|udp)-([1-9][0-9]{0,4})(-published)?$/;

/** The file names, sorted. A port with `whileAgentIsDown: OPEN` has none. */
export function guardedPortsOf({ workloads }: Snapshot): readonly string[] {
  const names = workloads
    .flatMap(({ ports }) => ports.filter(({ isOpenWhileDown }) => isOpenWhileDown !== true))
    .map(
      ({ protocol, appPort, isPublished }) =>
        `${protocol === "udp" ? "udp" : "tcp"}-${appPort}${isPublished ? "-published" : ""}`,
    );
  return [...new Set(names)].sort();
}

/**
 * Write `added` before the snapshot and `removed` after it. After a crash, the files then cover the
 * ports of whichever snapshot is stored.
 */
export async function guardedPortFiles(
  snapshot: Snapshot,
  files: StateFiles,
): Promise<{ readonly added: readonly FileContent[]; readonly removed: readonly FileContent[] }> {
  const wanted = guardedPortsOf(snapshot);
  const found = await files.names(DIRECTORY).catch(() => []);
  return {
    added: wanted.map((name) => ({ path: `${DIRECTORY}/${name}`, text: "" })),
    removed: found
      .filter((name) => !wanted.includes(name))
      .map((name) => ({ path: `${DIRECTORY}/${name}` })),
  };
}

/**
 * The redirect's input for a host without a usable snapshot. It declares the recorded ports and no
 * service, and data threads never serve it. Undefined if no port is recorded.
 */
export async function readClosedSnapshot(files: StateFiles): Promise<Snapshot | undefined> {
  const ports = (await files.names(DIRECTORY)).sort().flatMap((name) => portOf(name) ?? []);
  if (ports.length === 0) return undefined;
  return {
    epoch: 0,
    version: 0,
    trustDomain: "",
    host: { name: "", identity: "", addresses: [] },
    workloads: [
      {
        namespace: "ironmesh-system",
        name: DIRECTORY,
        identity: "",
        serviceAccount: "",
        labels: {},
        selector: { is: "others" },
        outboundPort: OUTBOUND_PORT_FIRST,
        ports,
        authorization: { deny: [], allow: [] },
      },
    ],
    services: [],
    clusters: [],
    endpoints: [],
    outboundPolicy: "registry_only",
  };
}

function portOf(name: string): InboundPort | undefined {
  const [, protocol, port, published] = NAME.exec(name) ?? [];
  if (port === undefined) return undefined;
  return {
    appAddress: "0.0.0.0",
    appPort: Number(port),
    protocol: protocol === "udp" ? "udp" : "tcp",
    isPublished: published === undefined ? undefined : true,
    mtls: "strict",
    services: [],
  };
}

// Finds the ports that no policy restricts, for `meshctl status`.

import type { MeshNotice } from "#agent/api/operator/mesh-problem.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { DYNAMIC, type EntryPoint, failsOpen, isTask } from "./entry-points.ts";
import type { MeshCoverage } from "./mesh-coverage.ts";

const LISTED_MAX = 5;

/** Each text takes the ports. It states only the mesh's part, because a host may keep clients out itself. */
const OPENINGS = {
  strict: (ports: string) => `no policy restricts which members may call ${ports}`,
  plaintext: (ports: string) => `neither mTLS nor a policy restricts the clients of ${ports}`,
  down: (ports: string) => `the mesh does not protect ${ports} while the agent is down`,
};

/** Omits gateways, which are public on purpose. Yields to the event loop. Throws WorkExceeded. */
export async function openPorts(mesh: MeshCoverage): Promise<MeshNotice[]> {
  const found: MeshNotice[] = [];
  const yieldIfDue = timeSlices();
  for (const workload of mesh.workloadsNamed()) {
    if (workload.spec.process.agent || isTask(workload)) continue;
    await yieldIfDue();
    const entries = mesh.entryPointsOf(workload);
    const byOpening = Map.groupBy(
      entries.filter((entry) => isOpen(mesh, entry)),
      (entry): keyof typeof OPENINGS => (mesh.mtlsAt(entry) === "strict" ? "strict" : "plaintext"),
    );
    if (entries.some(failsOpen)) byOpening.set("down", entries.filter(failsOpen));
    for (const [opening, all] of byOpening) {
      const ports = new Set(
        all.map(({ port }) =>
          port === DYNAMIC ? `range ${workload.spec.dynamicPorts}` : `${port}`,
        ),
      );
      found.push({
        code: "port_open",
        place: `workload ${workload.namespace}/${workload.name}`,
        message: OPENINGS[opening](
          `port${ports.size > 1 ? "s" : ""} ${formatList([...ports], LISTED_MAX)}`,
        ),
        hint:
          opening === "down" ? "remove `whileAgentIsDown: OPEN`" : "see `meshctl policy suggest`",
      });
    }
  }
  return found;
}

/** A rule that lists what it denies leaves all other clients and requests open. */
function isOpen(mesh: MeshCoverage, entry: EntryPoint): boolean {
  const protections = mesh.protectionsOf(entry.target);
  return (
    !mesh.isRestricted(protections, entry) &&
    protections
      .filter(({ is }) => is === "DENY" || is === "CUSTOM" || is === "login")
      .flatMap((protection) => mesh.matchedBy(protection, entry))
      .every((set) => set.some(({ isNegated }) => !isNegated))
  );
}

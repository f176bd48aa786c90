import { expect, test } from "bun:test";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { undeclaredIn, withoutPorts } from "./deferred-ports.ts";

const workload = { namespace: "shop", name: "web" };
const snapshotOf = (byName: Record<string, readonly string[]>) =>
  ({
    workloads: Object.entries(byName).map(([name, ports]) => ({
      namespace: "shop",
      name,
      ports: ports.map((one) => ({ protocol: one.split(" ")[0], appPort: +one.slice(-2) })),
    })),
  }) as unknown as Snapshot;

test("only the step's TCP ports that no Workload had before stay out of the redirect", () => {
  const before = snapshotOf({ web: ["http 80", "udp 82"], old: ["tcp 81"] });
  const deferred = undeclaredIn(before, { workload, ports: [80, 81, 82, 83] });
  const after = { web: ["http 80", "tcp 81", "udp 82", "tcp 82", "tcp 84"], other: ["tcp 83"] };
  expect(withoutPorts(snapshotOf(after), deferred)).toEqual(
    snapshotOf({ ...after, web: ["http 80", "tcp 81", "udp 82", "tcp 84"] }),
  );
});

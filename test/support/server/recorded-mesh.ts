// A config server's mesh in memory, where the test supplies the agents' replies to a Recall.
// `shop/cart` runs on vm1, and `bank/pay` on vm2.

import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import { hostTag } from "#agent/api/session/decisions.ts";
import type { RecordingQuery } from "#agent/api/session/recordings.ts";
import { err, ok } from "#agent/base/result.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { documentOf, PushedMesh } from "./pushed-mesh.ts";

export const identityOf = (ref: string): string =>
  `spiffe://mesh.test/ns/${ref.replace("/", "/sa/")}`;

export function workloadOf(ref: string, host: string, services = [ref.split("/")[1]]) {
  const name = ref.split("/")[1];
  const portsOf = (i: number) => [{ port: 80, targetPort: 8_080 + i, protocol: "HTTP" }];
  const spec = {
    hosts: [host],
    serviceAccount: name,
    process: { uid: 20_000 },
    services: services.map((one, i) => ({ name: one, ports: portsOf(i) })),
  };
  return documentOf("ironmesh.dev/v1/Workload", ref, spec, { app: name });
}

export class RecordedMesh extends PushedMesh {
  /** Returns an agent's records. A string is the agent's error. */
  reply: (host: string, recall: RecordingQuery) => readonly unknown[] | string = () => [];
  readonly queried: string[] = [];

  static async start(): Promise<RecordedMesh> {
    const made = new RecordedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
    await made.mesh.open();
    await made.join("vm1", ["shop/cart"], "10.0.0.1");
    await made.join("vm2", ["bank/pay"], "10.0.0.2");
    await made.put(workloadOf("shop/cart", "vm1"), workloadOf("bank/pay", "vm2"));
    made.hub.sessionOf = (host) => {
      const query = async (_: "recall", recall: RecordingQuery) => {
        made.queried.push(host);
        const lines = made.reply(host, recall);
        if (typeof lines === "string") return err(lines);
        return ok({ lines: lines.map((line) => JSON.stringify(line)) });
      };
      return { query } as never;
    };
    return made;
  }

  async put(...documents: readonly object[]): Promise<void> {
    const applied = await this.apply(documents);
    if (!applied.ok) throw new Error(JSON.stringify(applied.error));
  }

  get latest() {
    if (this.hub.latest === undefined) throw new Error("nothing is published");
    return this.hub.latest;
  }
}

/** The record of vm2 denying this request of `shop/cart`. */
export const refusalOf = (
  method: string,
  path: string,
  changes: Partial<DecisionRecord> = {},
): DecisionRecord => ({
  id: `${hostTag("vm2")}-00001-1`,
  cause: "authorization",
  by: "bank/callers",
  firstAtMs: 1,
  lastAtMs: 1,
  times: 1,
  epoch: 1,
  version: 1,
  from: { identity: identityOf("shop/cart"), address: "10.0.0.1" },
  to: { workload: "bank/pay", service: "pay.bank.mesh", address: "10.0.0.2", port: 8_080 },
  request: { method, path, host: "pay", headers: [], notRecorded: [], inspected: ["x-team"] },
  ...changes,
});

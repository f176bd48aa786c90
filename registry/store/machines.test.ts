import { expect, test } from "bun:test";
import fc from "fast-check";
import { releaseMachine } from "#registry/changes/host-changes.ts";
import { propertyRuns } from "#test/support/base/full-tier.ts";
import { planJoins } from "./joins.ts";
import { MACHINES_MAX } from "./machines.ts";
import type { TableChanges, Tables, TokenRecord, TokenUse } from "./store.ts";
import { applyRows, buildTables, changedRows } from "./tables.ts";

const HOSTS_MAX = 2;
const RULE: TokenRecord = {
  secretSha256: "0123456789ab/rule",
  rule: { name: "web", method: "aws", claims: {} },
  host: "web-*",
  group: { name: "web", hostsMax: HOSTS_MAX },
  serviceAccounts: [],
  addresses: [],
  createdBy: "admin",
  createdAtMs: 1,
  expiresAtMs: Number.MAX_SAFE_INTEGER,
};
const change = (tables: Tables, changes: TableChanges) => applyRows(tables, changedRows(changes));
const EMPTY = change(buildTables([]), { putTokens: [RULE] });

function useOf(machine: string, host: string, challenge: string, atMs: number, provenKey?: string) {
  const key = `key ${atMs}`;
  return {
    secretSha256: RULE.secretSha256,
    host,
    atMs,
    observedAddress: undefined,
    requestSha256: `${atMs}`,
    joinKey: key,
    attestation: {
      ...{ machine, evidence: "aws", publicKey: key, provenKey, ruleCreatedAtMs: 1 },
      challenge: { id: challenge, untilMs: atMs + 1_000 },
    },
  } satisfies TokenUse;
}

const machines = fc.constantFrom("a", "b", "c");
const attempts = fc.record({
  machine: machines,
  host: fc.constantFrom("web-1", "web-2", "web-3"),
  challenge: fc.nat(30).map(String),
  proves: fc.constantFrom("last key", "last key", "other key", "no key"),
});
const steps = fc.oneof(
  fc.record({ is: fc.constant("join"), batch: fc.array(attempts, { minLength: 1, maxLength: 3 }) }),
  fc.record({
    is: fc.constantFrom("remove", "leave", "reset", "block", "lose row"),
    machine: machines,
  }),
);

/** What the docs promise. */
class Model {
  readonly hostOf = new Map<string, string>();
  readonly keyOf = new Map<string, string>();
  readonly blocked = new Set<string>();
  readonly spent = new Set<string>();

  join({ host, attestation }: ReturnType<typeof useOf>): boolean {
    const { machine, provenKey, challenge, publicKey } = attestation;
    const own = this.hostOf.get(machine);
    const isFree = ![...this.hostOf.values()].includes(host) && this.hostOf.size < HOSTS_MAX;
    const isOwner = !this.keyOf.has(machine) || this.keyOf.get(machine) === provenKey;
    if (this.spent.has(challenge.id) || this.blocked.has(machine) || !isOwner) return false;
    if (own === undefined ? !isFree : own !== host) return false;
    this.hostOf.set(machine, host);
    this.keyOf.set(machine, publicKey);
    this.spent.add(challenge.id);
    return true;
  }

  /** Returns the rows that the server writes for this step. */
  end(verb: string, id: string, tables: Tables): TableChanges {
    const host = this.hostOf.get(id);
    if (host === undefined && (verb === "leave" || verb === "lose row")) return {};
    // After a restore, a recovered host has no row, so only the host remembers the key.
    if (verb === "lose row") return { removeMachines: [id] };
    const hasRow = tables.machines.some((row) => row.id === id);
    if (verb !== "remove" || !hasRow) this.keyOf.delete(id);
    this.hostOf.delete(id);
    const removeHosts = host === undefined ? [] : [host];
    if (verb === "remove") return { removeHosts };
    if (verb === "leave")
      return { removeHosts, ...releaseMachine(host ?? "", { ...tables, epoch: 1, version: 1 }) };
    this.blocked[verb === "block" ? "add" : "delete"](id);
    const row = { id, host: "", evidence: "", joinedAtMs: 0, isBlocked: true };
    return { removeHosts, removeMachines: [id], putMachines: verb === "block" ? [row] : [] };
  }
}

test("in any history, a machine has one host, rejoins only with its last key, and spends its challenge", () => {
  const property = fc.property(fc.array(steps, { maxLength: 30, size: "max" }), (history) => {
    const model = new Model();
    let [tables, atMs] = [EMPTY, 0];
    for (const step of history) {
      if (step.is !== "join") {
        tables = change(tables, model.end(step.is, step.machine, tables));
        continue;
      }
      const uses = step.batch.map(({ machine, host, challenge, proves }) => {
        const keys = {
          "last key": model.keyOf.get(machine),
          "other key": "key 0",
          "no key": undefined,
        };
        return useOf(machine, host, challenge, ++atMs, keys[proves]);
      });
      const plan = planJoins(uses, tables);
      expect(plan.verdicts.map(({ ok }) => ok)).toEqual(uses.map((use) => model.join(use)));
      tables = change(tables, plan);
      expect(new Map(tables.hosts.map(({ name, group }) => [group?.machine, name]))).toEqual(
        model.hostOf,
      );
    }
  });
  fc.assert(property, propertyRuns(1_000));
});

test("a machine that replaces its host revokes the former membership", () => {
  const tables = change(EMPTY, planJoins([useOf("a", "web-1", "1", 1)], EMPTY));
  const { putRevocations } = planJoins([useOf("a", "web-1", "2", 2, "key 1")], tables);
  expect(putRevocations).toMatchObject([{ host: "web-1" }]);
});

test("a rule admits nothing without evidence, and a token nothing with it", () => {
  const use = useOf("a", "web-1", "1", 1);
  const { rule: _rule, ...token } = RULE;
  const plans = [
    planJoins([{ ...use, attestation: undefined }], EMPTY),
    planJoins([use], change(EMPTY, { putTokens: [token] })),
  ];
  for (const { verdicts } of plans)
    expect(verdicts).toEqual([{ ok: false, error: "token_unknown" }]);
});

test("a join drops expired challenges, and at the limit the oldest machine that is neither a member nor blocked", () => {
  const putMachines = Array.from({ length: MACHINES_MAX - 1 }, (_, i) => ({
    ...{ id: `old ${i}`, host: "", evidence: "" },
    ...{ joinedAtMs: 2 + i, isBlocked: i === 0 },
  }));
  const tables = change(change(EMPTY, planJoins([useOf("a", "web-1", "1", 1)], EMPTY)), {
    putMachines,
  });
  expect(planJoins([useOf("b", "web-2", "2", 5_000)], tables)).toMatchObject({
    removeMachines: ["old 1"],
    removeChallenges: ["1"],
  });
});

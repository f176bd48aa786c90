// Compares the settings of each recorded call before and after a change, and adds up the calls that
// get the same new values. The result names settings, and of their values only some bounds.

import type { RecordedCall } from "#agent/api/messages/call-record.ts";
import type { ChangedEdge, ChangedSettings } from "#agent/api/operator/prediction.ts";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { shortIdentity } from "#agent/policy/authz/identity-parts.ts";
import type { CallSettings, Setting } from "./call-settings.ts";
import { weightOf } from "./effect-sums.ts";
import type { KnownConnection } from "./known-call.ts";
import type { CallEffect } from "./outcome.ts";
import { settingNames } from "./setting-names.ts";

/** These bound the record of a staged change. */
const CHANGES_MAX = 200;
const EDGES_MAX = 8;
const PROBE_HOSTS_MAX = 32;
const UPPER_BOUND = /^max[A-Z]|Max$|[tT]imeoutMs$/;

/** A setting, with the names of the fields whose values a call did not have before. */
export interface NewSetting extends Setting {
  readonly names: readonly string[];
}

/** The settings of `after` that differ from all settings of their kind in `before`. */
export function newSettings(before: CallSettings, after: CallSettings): NewSetting[] {
  const earlier = Map.groupBy(before.settings, ({ kind }) => kind);
  const changed = after.settings.flatMap((setting) => {
    let names: string[] | undefined;
    for (const old of earlier.get(setting.kind) ?? [{ fields: {} }]) {
      const differing = changedFields(old.fields, setting.fields);
      if (differing.length === 0) return [];
      if (differing.length < (names?.length ?? Number.POSITIVE_INFINITY)) names = differing;
    }
    return { ...setting, names: names ?? [] };
  });
  const known = new Set(before.apps.flatMap(({ keys }) => keys));
  const others = after.apps.filter(
    ({ keys }) => known.size > 0 && !keys.some((key) => known.has(key)),
  );
  return [
    ...changed,
    ...others.map(
      ({ name }): NewSetting => ({
        kind: "app",
        evidence: "confirmation",
        owner: `calls to ${before.services.join(", ")}`,
        names: ["destination"],
        fields: { destination: name },
        reason: `they may reach ${name}, and the mesh cannot check the content of another app`,
      }),
    ),
  ];
}

const changedFields = (before: Setting["fields"], after: Setting["fields"]): string[] =>
  Object.keys({ ...before, ...after }).filter((name) => !allows(name, before[name], after[name]));

/** True if the new value allows every call that the old one allowed. A bound of 0 may mean no bound. */
function allows(name: string, old: unknown, now: unknown): boolean {
  if (now instanceof Set) return !(old instanceof Set) || now.isSupersetOf(old);
  if (now === Number.POSITIVE_INFINITY) return true;
  if (typeof old === "number" && typeof now === "number" && old > 0 && UPPER_BOUND.test(name))
    return now >= old;
  return isSameJson(old || undefined, now || undefined);
}

/** Only the calls of the same client show the result of a decision that replay cannot predict. */
export function undecidedSettings(
  effects: readonly CallEffect[],
  decision: "access" | "route",
  { side, caller, workload, service, port }: KnownConnection,
  trustDomain: string,
): NewSetting[] {
  if (!effects.some(({ kind }) => kind === "unknown")) return [];
  const client =
    caller === undefined ? "clients without an identity" : shortIdentity(caller, trustDomain);
  const called = service ?? (side === "outbound" ? `port ${port}` : `${workload}:${port}`);
  const owner = `calls from ${client} to ${called}`;
  return [{ kind: decision, evidence: "calls", owner, names: [decision], fields: {} }];
}

interface Sum {
  readonly setting: NewSetting;
  /** The weight of the calls with the setting, by the key of their edge. */
  readonly weights: Map<string, number>;
  readonly hosts: Set<string>;
  idleMs: number;
}

type Edge = Omit<ChangedEdge, "share">;

export class SettingSums {
  readonly #sums = new Map<string, Sum>();
  readonly #edges = new Map<string, { readonly edge: Edge; weight: number }>();

  /** Call it for unaffected calls too, because they count towards the shares. */
  add(
    host: string,
    connection: KnownConnection,
    call: RecordedCall,
    services: readonly string[],
    changed: readonly NewSetting[],
  ): void {
    const weight = weightOf(call);
    const keys = edgesOf(connection, services).map((edge) => this.#count(edge, weight));
    const sums = new Set(changed.map((setting) => this.#sumOf(setting)));
    for (const sum of sums) {
      sum.idleMs = Math.min(sum.idleMs, call.idleMs);
      if (sum.hosts.size < PROBE_HOSTS_MAX) sum.hosts.add(host);
      const counted =
        sum.setting.evidence === "handshakes" ? [this.#count(portOf(connection), weight)] : keys;
      for (const key of counted) sum.weights.set(key, (sum.weights.get(key) ?? 0) + weight);
    }
  }

  /** In the order of Prediction.changed. */
  get changed(): ChangedSettings[] {
    const all = [...this.#sums.values()].map((sum) => this.#resultOf(sum));
    all.sort((a, b) => ORDER.indexOf(a.evidence) - ORDER.indexOf(b.evidence));
    const omitted = all.slice(CHANGES_MAX).filter(({ evidence }) => evidence !== "none").length;
    if (omitted === 0) return all.slice(0, CHANGES_MAX);
    const rest = { title: `${omitted} more settings`, reason: "split the change to check them" };
    return [
      { ...rest, evidence: "confirmation", edges: [], idleMs: 0 },
      ...all.slice(0, CHANGES_MAX),
    ];
  }

  #count(edge: Edge, weight: number): string {
    const key = JSON.stringify(edge);
    const total = this.#edges.get(key) ?? { edge, weight: 0 };
    total.weight += weight;
    this.#edges.set(key, total);
    return key;
  }

  #sumOf(setting: NewSetting): Sum {
    const { kind, owner, names, fields, evidence } = setting;
    const values = evidence === "none" ? [] : names.map((name) => fields[name]);
    const key = JSON.stringify([kind, owner, names, values]);
    return this.#sums.getOrInsertComputed(key, () => ({
      setting,
      weights: new Map(),
      hosts: new Set(),
      idleMs: Number.POSITIVE_INFINITY,
    }));
  }

  #resultOf({ setting, weights, hosts, idleMs }: Sum): ChangedSettings {
    const { evidence, reason, limit, names, owner, fields } = setting;
    const edges = [...weights]
      .sort(([, a], [, b]) => b - a)
      .slice(0, EDGES_MAX)
      .flatMap(([key, weight]) => {
        const total = this.#edges.get(key);
        return total
          ? { ...total.edge, share: Number((weight / total.weight).toPrecision(6)) }
          : [];
      });
    const isProbe = evidence === "probe";
    const subject = isProbe ? "probe" : evidence === "handshakes" ? "TLS" : settingNames(names);
    return {
      title: `${subject} of ${owner}`,
      evidence,
      reason,
      limit,
      bounds: boundsOf(setting),
      poolHosts: setting.isTcpPool && names.every(isPoolBound) ? [...hosts] : undefined,
      probe: isProbe
        ? { name: setting.probe ?? "", spec: fields as ReadinessProbe, hosts: [...hosts] }
        : undefined,
      edges,
      idleMs,
    };
  }
}

const isPoolBound = (name: string): boolean =>
  ["maxConnections", "connectTimeoutMs"].includes(name);

function boundsOf({
  names,
  fields,
  evidence,
  limit,
  isTcpPool,
}: NewSetting): ChangedSettings["bounds"] {
  const lowered = names.filter((name) => UPPER_BOUND.test(name));
  if (evidence !== "calls" || limit !== undefined || lowered.length === 0) return undefined;
  const least = (...wanted: string[]): number | undefined =>
    lowered
      .flatMap((name) => (wanted.includes(name) ? Number(fields[name]) : []))
      .sort((a, b) => a - b)[0];
  return {
    timeoutMs: least("timeoutMs", "perTryTimeoutMs"),
    connectTimeoutMs: least("connectTimeoutMs"),
    connectionsMax: isTcpPool && least("maxConnections"),
  };
}

const ORDER = ["confirmation", "probe", "handshakes", "calls", "none"];

function edgesOf(connection: KnownConnection, services: readonly string[]): Edge[] {
  const { side, workload, caller, service } = connection;
  if (side === "inbound") return [{ reporter: "destination", workload, caller }];
  const client = workload === "" ? { caller } : { workload };
  const called = services.length > 0 ? services : [service];
  return called.map((host) => ({ reporter: "source", ...client, service: host }));
}

/** As in the edges of a stage's handshakes. */
const portOf = ({ workload, port }: KnownConnection): Edge => ({
  reporter: "source",
  workload,
  service: `${workload}:${port}`,
});

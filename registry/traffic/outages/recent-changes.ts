// Remembers the resources and secrets that changed in the last minute, and the workloads and services
// that each reached before or after, to relate an outage to its cause. Pure.

import { isDeepStrictEqual } from "node:util";
import { usersOfSecret } from "#agent/api/references.ts";
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Steps } from "#agent/io/slices.ts";
import { diffRows } from "#registry/catalog/diff-rows.ts";
import { credentialOf } from "#registry/model/gateway-secrets.ts";
import { fewChangedRows } from "#registry/model/incremental.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { ResourceReach } from "#registry/model/resource-reach.ts";
import type { SealedSecret } from "#registry/store/store.ts";
import type { Edge } from "#registry/traffic/edge-graph.ts";
import { MINUTE_MS } from "#registry/traffic/edge-record.ts";

/** Of each type, in one call of record(). */
const RESOURCES_MAX = 1_000;
const SECRETS_MAX = 16;
/** These kinds cannot affect traffic. */
const PASSIVE_KINDS = ["Telemetry", "PolicyTest"];
const WHOLE_MESH = "*";

export class RecentChanges {
  #version: Version | undefined;
  #secrets: ReadonlyMap<string, string> | undefined;
  /** The last change of each target: `workload/NAMESPACE/NAME`, `service/HOST`, `namespace/NAME` or WHOLE_MESH. */
  #periods: { atMs: number; changes: ReadonlyMap<string, string>; all: string[] }[] = [];

  /** Records the differences from the previous call. */
  *record(facts: MeshIndex, sealed: readonly SealedSecret[], atMs: number): Steps<void> {
    const after = this.#version?.facts === facts ? this.#version : new Version(facts);
    const before = this.#version ?? after;
    const secrets = new Map(
      sealed.flatMap(({ name, sealed }) => {
        const credential = credentialOf(name);
        return credential === undefined ? [] : [[credential, sealed] as const];
      }),
    );
    const changedSecrets = differences(this.#secrets ?? secrets, secrets, SECRETS_MAX);
    this.#version = after;
    this.#secrets = secrets;
    const changes = new Map<string, string>();
    const all: string[] = [];
    const note = (version: Version, document: ResourceDocument, text: string): void => {
      if (document.kind !== "Workload") all.push(text);
      for (const target of version.targetsOf(document, version === after ? before : after))
        changes.set(target, text);
    };
    for (const [name, verb] of changedSecrets)
      for (const user of facts.resources.filter((user) => usersOfSecret(name, [user]).length > 0))
        note(after, user, `secret ${name} was ${verb}`);
    const [old, now] = [before.facts.resources, facts.resources];
    const { gone, added } = fewChangedRows(old, now) ?? diffRows(old, now);
    const [had, has] = [byKey(gone), byKey(added)];
    yield had.size + has.size;
    for (const [ref, verb] of differences(had, has, RESOURCES_MAX))
      for (const [version, document] of [
        [before, had.get(ref)],
        [after, has.get(ref)],
      ] as const) {
        if (document === undefined) continue;
        const { namespace, name } = document.metadata;
        note(version, document, `${document.kind} ${namespace}/${name} was ${verb}`);
        yield;
      }
    this.#periods = this.#periods.filter((period) => period.atMs > atMs - MINUTE_MS);
    if (changes.size > 0) this.#periods.unshift({ atMs, changes, all });
  }

  /** Describes the last change since then of a policy or route that a fault's subject names. */
  findNamed(subject: string | undefined, fromMs: number): string | undefined {
    const names = subject?.match(/[\w.-]+\/[\w.-]+/g) ?? [];
    return this.#periods
      .flatMap(({ atMs, all }) => (atMs >= fromMs && names.length > 0 ? all : []))
      .find((text) => names.some((name) => text.includes(` ${name} was `)));
  }

  /** Describes the last change in that period that reaches an end of the edge. */
  find(
    { source, destination, clients, servers }: Edge,
    fromMs: number,
    toMs: number,
  ): string | undefined {
    return this.#periods
      .filter(({ atMs }) => atMs >= fromMs && atMs <= toMs)
      .flatMap(({ changes }) =>
        [
          destination.id,
          ...[...servers, ...clients].map((name) => `workload/${name}`),
          ...[destination, source].map(({ namespace }) => `namespace/${namespace}`),
          WHOLE_MESH,
        ].flatMap((target) => changes.get(target) ?? []),
      )[0];
  }
}

/** The resource or secret in a text of find(). */
export const changedResourceOf = (change: string): string => change.replace(/ was \w+$/, "");

/** For a text of find(). A Rollout only shifts calls between the versions of one service. */
export const canStopTraffic = (change: string | undefined): boolean =>
  change !== undefined && !change.startsWith("Rollout ");

/** The last `countMax` of them. */
function differences<Value>(
  before: ReadonlyMap<string, Value>,
  after: ReadonlyMap<string, Value>,
  countMax = Infinity,
): [key: string, verb: string][] {
  if (before === after) return [];
  return [...new Set([...before.keys(), ...after.keys()])]
    .reverse()
    .values()
    .filter((key) => !isDeepStrictEqual(before.get(key), after.get(key)))
    .take(countMax)
    .toArray()
    .reverse()
    .map((key) => {
      if (!before.has(key)) return [key, "created"];
      return [key, after.has(key) ? "changed" : "deleted"];
    });
}

const byKey = (documents: readonly ResourceDocument[]) =>
  new Map(documents.map((document) => [refOf(document), withoutPartnerStatus(document)]));

/** The servers rewrite it whenever the partner's endpoints change. */
function withoutPartnerStatus(document: ResourceDocument): ResourceDocument {
  const { status: _, ...written } = document;
  return document.kind === "TrustDomain" ? written : document;
}

class Version {
  readonly facts: MeshIndex;
  #reach: ResourceReach | undefined;
  readonly #redeclared = new WeakMap<Version, string[]>();

  constructor(facts: MeshIndex) {
    this.facts = facts;
  }

  /** `other` is the version at the other side of the change. */
  targetsOf(changed: ResourceDocument, other: Version): string[] {
    const { namespace, name } = changed.metadata;
    if (PASSIVE_KINDS.includes(changed.kind)) return [];
    switch (changed.kind) {
      case "Workload":
        return this.#withServices(`${namespace}/${name}`);
      case "MeshConfig":
      case "KubernetesCluster":
      case "TrustDomain":
        return [WHOLE_MESH];
      case "Namespace":
        return [`namespace/${name}`, ...this.#gateways];
      case "ReferenceGrant":
        return [`namespace/${namespace}`, ...this.#gateways];
      case "GatewayClass":
        return this.#gateways;
      default:
        return (
          this.#reachedBy(changed) ?? [
            `workload/${namespace}/${name}`,
            ...this.#redeclaredIn(other),
          ]
        );
    }
  }

  /** Undefined: the resource declares endpoints. */
  #reachedBy(changed: ResourceDocument): string[] | undefined {
    this.#reach ??= new ResourceReach(this.facts);
    const targets: string[][] = [];
    // The iteration also visits the parents that it adds, such as a route's Gateway.
    const documents = new Set([changed]);
    for (const document of documents) {
      const reach = this.#reach.of(document);
      if (reach === undefined) return undefined;
      for (const parent of reach.parents) documents.add(this.#reach.find(parent) ?? document);
      targets.push(
        reach.workloads.flatMap((workload) => this.#withServices(workload)),
        reach.services.map((host) => `service/${host}`),
      );
    }
    return targets.flat();
  }

  #redeclaredIn(other: Version): string[] {
    const differing = (table: "services" | "endpoints") =>
      differences<unknown>(this.facts[table], other.facts[table]).map(
        ([host]) => `service/${host}`,
      );
    return this.#redeclared.getOrInsertComputed(other, () => [
      ...differing("services"),
      ...differing("endpoints"),
    ]);
  }

  #withServices(workload: string): string[] {
    const services = this.facts.servicesOf(this.facts.workloadNamed(workload));
    return [`workload/${workload}`, ...services.map((host) => `service/${host}`)];
  }

  get #gateways(): string[] {
    return [...this.facts.workloads].flatMap(({ namespace, name, isGateway }) =>
      isGateway ? `workload/${namespace}/${name}` : [],
    );
  }
}

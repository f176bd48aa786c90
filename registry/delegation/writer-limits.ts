// Checks a writer's edit of a Workload against the Delegations, and against what other Workloads
// and services already have. Pure.

import { coversUser } from "#agent/api/ironmesh/delegated-values.ts";
import { readTaskWorkload, readWorkload, refOf, specOf, titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { withDerivedResources } from "#registry/model/derived-resources.ts";
import { documentsOf, inNamespace, ofKind } from "#registry/model/document-index.ts";
import type { Edit } from "#registry/model/edits.ts";
import { accountOfGroup } from "#registry/model/group-members.ts";
import { indexer } from "#registry/model/incremental.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import { isPlacedOn, maySelect, mayTake, portsOf } from "./claims.ts";
import { exceededLimits, isDelegated, type Limit, rangesOf, readDelegation } from "./limits.ts";

/** Each delegated grant ends in a revocation, and a full list of those pauses all groups' joins. */
const NAMESPACE_GRANTS_MAX = 10_000;

const byHost = indexer((document: ResourceDocument) =>
  document.kind === "Workload" ? new Set(readWorkload(document).hosts) : [],
);
const byService = indexer((document: ResourceDocument) => serviceNamesOf(document));

function serviceNamesOf(document: ResourceDocument): string[] {
  const read = { Workload: readWorkload, TaskWorkload: readTaskWorkload }[document.kind];
  return (read?.(document).services ?? []).map(({ name }) => name);
}

export class WriterLimits {
  readonly #state: MeshState;
  readonly #documents: readonly ResourceDocument[];
  readonly #edited: ReadonlySet<string>;
  readonly #written: readonly ResourceDocument[];
  readonly #grantCounts = new Map<string, number>();

  /** `state` is the one before the change, and `edits` are all of its edits. */
  constructor(state: MeshState, edits: readonly Edit[]) {
    this.#state = state;
    this.#documents = documentsOf(state.resources);
    this.#edited = new Set(edits.map(({ subject }) => refOf(subject)));
    this.#written = edits.flatMap(({ after }) => (after?.kind === "Workload" ? after : []));
  }

  /** Undefined: no Delegation decides this edit, so the rules for an admin's Workload apply. */
  ofDelegated({ before, after, subject }: Edit): Limit[] | undefined {
    const stored = exceededLimits(before ?? subject, this.#documents);
    if (stored === undefined) return undefined;
    if (before !== undefined && stored.length > 0)
      return after === undefined
        ? stored.map(([path, reason]) => [path, `of the stored Workload: ${reason}`])
        : undefined;
    if (after === undefined) return [];
    const exceeded = exceededLimits(after, this.#documents) ?? [];
    return exceeded.length > 0
      ? exceeded
      : [...this.#taken(before, after), ...this.#account(before, after), ...this.#names(after)];
  }

  /** An edit of an admin's Workload must not extend it into another namespace's Delegation. */
  *ofOthers(before: ResourceDocument, after: ResourceDocument): Iterable<Limit> {
    const [old, now] = [readWorkload(before), readWorkload(after)];
    const [had, has] = [portsOf(before, this.#documents), portsOf(after, this.#documents)];
    for (const delegation of ofKind(this.#documents, "Delegation")) {
      if (delegation.metadata.namespace === after.metadata.namespace) continue;
      const theirs = readDelegation(delegation);
      const isTheirs = (name: string) => theirs.users.some((one) => coversUser(one, name));
      const host = this.#hostsOf(after).find((one) => {
        const isNew = !isPlacedOn(old, one);
        const ports = isNew ? has : has.filter((port) => !had.includes(port));
        const takesPort = ports.some((port) => isInRanges(rangesOf(theirs), port));
        return (
          isPlacedOn(theirs, one) && (takesPort || (isNew && maySelect(now.process, isTheirs)))
        );
      });
      if (host !== undefined)
        yield ["spec", `may take users or ports of ${titleOf(delegation)} on ${host.name}`];
    }
  }

  /** Includes listed hosts that have not joined. */
  #hostsOf(workload: ResourceDocument) {
    const spec = readWorkload(workload);
    const joined = this.#state.hosts.filter((host) => isPlacedOn(spec, host));
    const absent = new Set(spec.hosts).difference(new Set(joined.map(({ name }) => name)));
    return [...joined, ...absent.values().map((name) => ({ name }))];
  }

  /** An edit that changes nothing on a host passes, even if an admin has caused a conflict there since. */
  *#taken(before: ResourceDocument | undefined, after: ResourceDocument): Iterable<Limit> {
    const running = byHost(documentsOf(withDerivedResources(this.#state).state.resources));
    const contested = (other: ResourceDocument) => mayTake(after, other, this.#documents);
    const [old, now] = [before, after].map(
      (one) => one && [readWorkload(one).process, portsOf(one, this.#documents)],
    );
    const unchanged = before && isSameJson(old, now) ? readWorkload(before) : {};
    const rivals = this.#written.filter((one) => one !== after && contested(one));
    for (const host of this.#hostsOf(after).filter((one) => !isPlacedOn(unchanged, one))) {
      const other = [
        ...running(host.name).filter((one) => !this.#edited.has(refOf(one))),
        ...rivals.filter((one) => isPlacedOn(readWorkload(one), host)),
      ].find(contested);
      if (other !== undefined)
        return yield [
          "spec",
          `may take ${contested(other)} of ${titleOf(other)} on ${host.name}: choose another host, user or port, or ask an admin to change that Workload`,
        ];
    }
  }

  /** The account's grant would also activate an admin's resource on the host, or lend its identity. */
  *#account(before: ResourceDocument | undefined, after: ResourceDocument): Iterable<Limit> {
    const [old, now] = [before, after].map((one) => {
      const { serviceAccount, hosts, hostSelector } = one ? readWorkload(one) : {};
      return { serviceAccount, hosts, hostSelector };
    });
    if (isSameJson(old, now)) return;
    const other = inNamespace(this.#documents, after.metadata.namespace).find(
      (one) =>
        accountsOf(one).includes(now?.serviceAccount) &&
        !(one.kind === "Workload" && isDelegated(one, this.#documents)),
    );
    if (other !== undefined)
      yield [
        "spec.serviceAccount",
        `is the identity of ${titleOf(other)}, which only an admin may place: choose another account`,
      ];
    const { namespace } = after.metadata;
    const count = this.#grantCounts.getOrInsertComputed(namespace, () => this.#grantsOf(namespace));
    if (count > NAMESPACE_GRANTS_MAX)
      yield [
        "spec.serviceAccount",
        `would give the namespace more than ${NAMESPACE_GRANTS_MAX} current and revoked grants: reuse an account that its hosts have, or ask an admin to apply this Workload`,
      ];
  }

  /** The namespace's delegated, revoked and new grants together. 0 if the change needs no new one. */
  #grantsOf(namespace: string): number {
    const { hosts, revocations = [] } = this.#state;
    const isOwn = (account = "") => account.startsWith(`${namespace}/`);
    const added = this.#written.flatMap((one) => {
      const spec = readWorkload(one);
      const account = `${one.metadata.namespace}/${spec.serviceAccount}`;
      const lacks = (host: HostRecord) =>
        isPlacedOn(spec, host) && !host.serviceAccounts.includes(account);
      return isOwn(account) ? hosts.filter(lacks) : [];
    });
    if (added.length === 0) return 0;
    const earlier = [
      ...hosts.flatMap(({ delegatedAccounts = [] }) => delegatedAccounts),
      ...revocations.map(({ account }) => account),
    ];
    return added.length + earlier.filter(isOwn).length;
  }

  /** A namesake can take `NAME` and `NAME.service.consul` from the service that has them now. */
  *#names(after: ResourceDocument): Iterable<Limit> {
    const { namespace } = after.metadata;
    const isOwn = ({ metadata }: ResourceDocument) => metadata.namespace === namespace;
    for (const [i, name] of serviceNamesOf(after).entries()) {
      const declared = byService(this.#documents)(name);
      if (declared.some(isOwn)) continue;
      const other = [
        ...declared,
        ...this.#written.filter((one) => !isOwn(one) && serviceNamesOf(one).includes(name)),
      ][0];
      const found = this.#state.discovered.find((one) => one.name === name);
      const holder = other?.metadata.namespace ?? (found && (found.namespace ?? DEFAULT_NAMESPACE));
      if (holder !== undefined)
        yield [
          `spec.services[${i}].name`,
          `would compete with ${name}.${holder}.mesh for its short names: choose another, such as ${namespace}-${name}, or ask an admin to apply this Workload once`,
        ];
    }
  }
}

function accountsOf(document: ResourceDocument): (string | undefined)[] {
  const { kind } = document;
  if (kind === "WorkloadGroup") return [accountOfGroup(document).split("/")[1]];
  if (kind === "ServiceEntry")
    return (specOf(document, kind).endpoints ?? []).map((one) => one.serviceAccount);
  const hasAccount = kind === "Workload" || kind === "TaskWorkload" || kind === "WorkloadEntry";
  return hasAccount ? [specOf(document, kind).serviceAccount] : [];
}
